// The lookups use this machine's users and cgroups. test/e2e/security/doubtful-clients.test.ts has real clients.
import { expect, test } from "bun:test";
import type { SocketOwner } from "#agent/base/net/net.ts";
import type { LocalWorkload, ProcessSelector } from "#agent/policy/local-workload.ts";
import type { ContainerNames } from "#agent/policy/lookup/container-networks.ts";
import type { NewTasks } from "#agent/proxy/connect-check/new-tasks.ts";
import { ContainerCallers } from "#agent/proxy/context/container-callers.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { doubtfulClients } from "./doubtful-clients.ts";

const OWN = "10.0.0.1";
const CONTAINER = "172.17.0.2";
const LOOPBACK_INDEX = 1;

interface Case {
  readonly unmatched?: ProcessSelector;
  /** The workload whose rule matched. */
  readonly arrivesAs?: Pick<LocalWorkload, "selector" | "isClosed">;
  readonly owner?: SocketOwner;
  readonly reported?: Partial<ContainerNames>;
  readonly to?: string;
  readonly isNewTask?: boolean;
}

function isInDoubt(given: Case): boolean {
  const { unmatched, arrivesAs, owner, reported, to = "10.0.0.2", isNewTask = false } = given;
  const containers = new ContainerCallers(new VirtualClock());
  containers.update({ containers: [], isLive: true, ...reported });
  const rivals = unmatched ? [{ selector: unmatched }] : [];
  const plane = {
    containers,
    clientChanges: { unmatched: rivals },
    deps: { ownerOf: () => owner },
  };
  const snapshot = { workloads: [...(arrivesAs ? [arrivesAs] : []), ...rivals], taskHost: {} };
  const mesh = { snapshot, isOwnAddress: (address: string) => address === OWN };
  const tasks = { isWaiting: () => isNewTask };
  return doubtfulClients(plane as unknown as DataPlane, tasks as unknown as NewTasks)(
    { mesh, workload: arrivesAs && 0 } as unknown as ClientView,
    {
      from: { address: CONTAINER, port: 1 },
      to: { address: to, port: 80 },
      is: reported ? "container" : "tcp",
    },
    false,
  );
}

test("a user without a rule gets neither the host's identity nor that of its group", () => {
  const root = { unmatched: { is: "user", user: "root" }, owner: { uid: 0 } } as const;
  expect(isInDoubt(root)).toBe(true);
  expect(isInDoubt({ ...root, arrivesAs: { selector: { is: "gid", gid: 0 } } })).toBe(true);
  expect(isInDoubt({ ...root, arrivesAs: { selector: { is: "cgroups", cgroups: ["a"] } } })).toBe(
    false,
  );
});

test("a missing user or slice costs no other process its identity", () => {
  for (const owner of [{ owner: { uid: 0, cgroupId: 1 } }, {}]) {
    expect(isInDoubt({ ...owner, unmatched: { is: "user", user: "no-such-user" } })).toBe(false);
    expect(isInDoubt({ ...owner, unmatched: { is: "slice", slice: "nosuch.slice" } })).toBe(false);
  }
});

test("a new task whose SYN missed the queue gets no identity other than its own", () => {
  const inCgroup = (path: string): Case => ({
    isNewTask: true,
    arrivesAs: { selector: { is: "cgroups", cgroups: [path] } },
  });
  expect(isInDoubt({ isNewTask: true })).toBe(true);
  expect(isInDoubt({ isNewTask: true, reported: {} })).toBe(true);
  expect(isInDoubt(inCgroup("mesos"))).toBe(true);
  expect(isInDoubt(inCgroup("mesos/73728949-7714-181a-9f7c-6558b33c0798"))).toBe(false);
});

test("a closed workload has no identity on connections to its own host", () => {
  const arrivesAs = { selector: { is: "uid", uid: 7 }, isClosed: true } as const;
  expect(isInDoubt({ arrivesAs, to: OWN })).toBe(true);
  expect(isInDoubt({ arrivesAs: { selector: arrivesAs.selector }, to: OWN })).toBe(false);
});

test("no container has an identity while a Workload names one and no runtime reports names", () => {
  const unmatched = { is: "container", container: "web" } as const;
  expect(isInDoubt({ unmatched, reported: { lacksRuntime: true } })).toBe(true);
  expect(isInDoubt({ unmatched, reported: {} })).toBe(false);
  expect(isInDoubt({ reported: { lacksRuntime: true } })).toBe(false);
});

test("a task's address loses its identity as soon as its veth is gone", () => {
  expect(isInDoubt({ reported: { links: { [CONTAINER]: LOOPBACK_INDEX } } })).toBe(false);
  expect(isInDoubt({ reported: { links: { [CONTAINER]: 2_000_000_000 } } })).toBe(true);
});
