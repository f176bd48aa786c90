// Tests mapping task network addresses to workloads. The kernel side is tested in
// test/e2e/platforms/mesos.test.ts and test/e2e/platforms/nomad-networks.test.ts.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { OwnNetwork } from "#agent/os/host/network-namespaces.ts";
import type { ContainerNames } from "#agent/policy/lookup/container-networks.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { POLLS_FOR_NETWORK_MAX, POLLS_FOR_TASK_MAX, TaskNetworks } from "./task-networks.ts";

/** One task for each entry of `kernel`, which the test changes later. */
function setUp(kernel: OwnNetwork[], containers: 0 | 1 = 0) {
  const clock = new VirtualClock();
  const updates: ContainerNames[] = [];
  const networks = new TaskNetworks({
    log: SILENT_LOG,
    timers: clock,
    read: () => kernel,
    cgroupOfContainer: () => undefined,
    publish: (names) => updates.push(names),
  });
  networks.prepare({
    workloads: kernel.map((_, i) => ({
      name: `w${i}`,
      namespace: "shop",
      identity: "",
      serviceAccount: "",
      labels: {},
      outboundPort: 14_481 + i,
      ports: [],
      authorization: { deny: [], allow: [] },
      selector: { is: "cgroups", cgroups: [`mesos/${i}`] } as const,
      task: { containers: [`c${i}`].slice(0, containers) },
    })),
  });
  return { clock, networks, last: () => updates.at(-1) };
}
const at = (...addresses: string[]): OwnNetwork => ({ is: "bridged", addresses });

test("connections from unknown addresses wait only while a task is about to start", () => {
  const kernel: OwnNetwork[] = [{ is: "absent" }];
  const { clock, last } = setUp(kernel);
  expect(last()?.isLive ?? true).toBe(true);
  kernel[0] = at("10.1.0.2");
  clock.pass(1_000);
  expect(last()).toEqual({ containers: [["shop/w0", "10.1.0.2"]], isLive: false });
  kernel[0] = { is: "absent" };
  clock.pass(1_000);
  expect(last()).toEqual({ containers: [], isLive: true });
  for (let i = 0; i < POLLS_FOR_TASK_MAX; i++) clock.pass(1_000);
  expect(last()?.isLive).toBe(false);
});

test("a shared address gives no identity, and every task without an identity is reported", () => {
  const { networks, last } = setUp([
    at("10.1.0.2", "fd01::2"),
    at("10.1.0.2"),
    { is: "routed" },
    at(),
  ]);
  expect(last()?.containers).toEqual([["shop/w0", "fd01::2"]]);
  expect(networks.conflicts).toEqual([
    expect.stringContaining("shop/w0: shop/w1 has its address 10.1.0.2"),
    expect.stringContaining("shop/w1: shop/w0 has its address 10.1.0.2"),
    expect.stringContaining("shop/w2: its network is not a container-only bridge"),
    expect.stringContaining("shop/w3: the kernel shows no address"),
  ]);
});

test("connections wait while CNI sets up the network of a task that already has a process", () => {
  const kernel: OwnNetwork[] = [{ is: "absent" }];
  const { clock, last } = setUp(kernel);
  for (const step of [{ is: "host" }, { is: "routed" }, at()] as const) {
    kernel[0] = step;
    clock.pass(1_000);
    expect(last()?.isLive ?? true).toBe(true);
  }
  for (let i = 0; i < POLLS_FOR_NETWORK_MAX; i++) clock.pass(1_000);
  expect(last()?.isLive).toBe(false);
});

test("a task that joined the Docker network of another workload is reported", () => {
  const { networks, last } = setUp([at("10.1.0.2"), at("10.1.0.2")], 1);
  networks.onContainers({ containers: [["c0", "10.1.0.2"]], isLive: true });
  expect(last()?.containers).toEqual([
    ["c0", "10.1.0.2"],
    ["shop/w0", "10.1.0.2"],
  ]);
  expect(networks.conflicts).toEqual([
    "workload shop/w1: its address 10.1.0.2 belongs to a container of shop/w0, so it uses that workload's identity",
  ]);
});
