// Tests, with the real kernel and nft, how tasks are located by cgroup and network namespace on
// hosts that cannot identify all of them.

import { expect } from "bun:test";
import { hostRunner } from "#agent/os/process/exec.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { canRun } from "./support/lab.ts";
import { BACKENDS, inputFor, supportedInput } from "./support/redirect-plan.ts";

const test = testIf(canRun("places of tasks"));
/** Runs each program in new namespaces, after `setUp`. */
const hostAfter = (setUp: string) =>
  hostRunner(["unshare", "-mn", "sh", "-ec", `${setUp}; exec "$@"`, "sh"]);

test("a cgroup that nft cannot match costs only its workload's identity, not the whole redirect", async () => {
  const owner = { is: "cgroup", path: "docker/1f0c", inode: 1 } as const;
  const { workloads: declared } = inputFor(BACKENDS[2]);
  const task = { name: "shop/jobs", outboundPort: 14_490, owner, appPorts: [8_000] };
  const input = inputFor(BACKENDS[2], { workloads: [...declared, task] });
  const unified = await supportedInput(input, hostAfter("mount -t cgroup2 none /sys/fs/cgroup"));
  expect([unified.input.workloads, unified.weakness]).toEqual([input.workloads, undefined]);
  // A hybrid host has a tmpfs at /sys/fs/cgroup, and cgroups v2 below it.
  const hybrid = await supportedInput(input, hostAfter("mount -t tmpfs none /sys/fs/cgroup"));
  expect(hybrid.input.workloads).toMatchObject([...declared, { ...task, owner: undefined }]);
  expect(hybrid.weakness).toContain("shop/jobs");
});

test("a task counts as bridged only on a bridge that the agent redirects", async () => {
  const host = hostAfter(`mount -t sysfs none /sys; mount -t tmpfs none /run
    for n in 1 2; do
      ip netns add t$n; ip link add br$n type bridge
      ip link add v$n master br$n type veth peer name eth0 netns t$n
      ip -n t$n address add 10.79.$n.2/24 dev eth0
    done
    ip tuntap add vm mode tap; ip link set vm master br2`);
  const module = new URL("../../agent/os/host/network-namespaces.ts", import.meta.url).pathname;
  const script = `import { NetworkNamespaces } from ${JSON.stringify(module)};
    const owners = ["t1", "t2"].map((networkNamespace) => ({ cgroups: [], networkNamespace }));
    console.log(JSON.stringify(new NetworkNamespaces().read(owners)));`;
  const { stdout, stderr } = await host.run([process.execPath, "-e", script]);
  expect(stderr).toBe("");
  expect(JSON.parse(stdout)).toEqual([
    { is: "bridged", addresses: ["10.79.1.2"], link: expect.any(Number) },
    { is: "routed" },
  ]);
});
