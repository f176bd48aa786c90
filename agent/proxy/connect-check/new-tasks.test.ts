import { expect, test } from "bun:test";
import type { TaskHost } from "#agent/contracts/hosts/task-host.ts";
import type { TaskCgroup } from "#agent/contracts/mesh/pending-connect.ts";
import type { AppliedTasks } from "#agent/policy/lookup/applied-selectors.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { HELD_MAX, NewTasks, type NewTasksDeps, TASK_WAIT_MS } from "./new-tasks.ts";

const ID = "73728949-7714-181a-9f7c-6558b33c0798";
/** Each is a port, and also the cgroup id of the socket at that port. */
const [TASK, OTHER, CLOSED] = [1, 2, 3];
const PORTS = { ranges: [], open: [], closed: [], hasStaticPorts: true };
const NOTHING: AppliedTasks = { ids: [], workloads: [], cgroupIds: [], classIds: [] };

function host(
  cgroup: Omit<TaskCgroup, "ageMs"> = { path: `nomad.slice/${ID}.app.scope`, cgroupIds: [TASK] },
) {
  const clock = new VirtualClock();
  const startMs = clock.nowMs();
  const state = {
    declared: [] as string[],
    unselected: [] as string[],
    applied: NOTHING,
    ports: [] as number[],
    cgroups: [] as [string, string][],
    addresses: [] as string[],
    containers: [] as [string, string][],
    lacksNames: false,
    server: { selected: [] } as Pick<TaskHost, "selected" | "ports">,
  };
  type Kind = ReturnType<NewTasksDeps["kindOf"]>;
  const tasks = new NewTasks({
    timers: clock,
    nowMs: () => clock.nowMs(),
    host: () => ({
      cgroupRoots: [],
      unselected: state.unselected,
      agentPorts: [5151],
      ...state.server,
    }),
    declared: () => state.declared,
    applied: () => state.applied,
    redirectedPorts: () => state.ports,
    containers: () => ({ containers: state.containers, cgroups: state.cgroups, isLive: true }),
    lacksNames: () => state.lacksNames,
    cgroups: (_, isWanted) =>
      [{ ...cgroup, ageMs: clock.nowMs() - startMs }].filter(({ path, ageMs, cgroupIds }) =>
        isWanted(path, ageMs, cgroupIds[0]),
      ),
    addressesOf: (paths) => paths.map(() => state.addresses),
    clientOf: ({ from }) => ({ uid: 0, cgroupId: from.port }),
    listenerAt: ({ port }) =>
      port === CLOSED ? undefined : { uid: 0, cgroupId: port, classId: cgroup.classId },
    kindOf: ({ to }) => to.address as Kind,
  });
  /** `from` is a local port or a container's address. The result lets time pass, and returns the SYN's state. */
  const connect = (from: number | string, address: Kind, port = 80) => {
    let result = "held";
    const isLocal = typeof from === "number";
    const client = isLocal ? { address: "", port: from } : { address: from, port: 1 };
    const call = { from: client, to: { address, port }, isLocal };
    tasks.hold(
      call,
      () => (result = "passed"),
      () => (result = "dropped"),
    );
    return (afterMs = 100): string => {
      clock.pass(afterMs);
      return result;
    };
  };
  return { tasks, state, connect, clock };
}

test("a new task's port waits for its redirect, and its call also for its cgroup's rule", () => {
  const { state, connect } = host();
  const call = connect(TASK, "mesh");
  // The snapshot declares a port before the kernel has its rule.
  const toPorts = [
    connect(OTHER, "undeclared_port", TASK),
    connect(OTHER, "undeclared_port", CLOSED),
    connect(OTHER, "declared_port", TASK),
  ];
  expect(toPorts.map((one) => one())).toEqual(["held", "held", "held"]);
  state.applied = { ...NOTHING, ids: [ID] };
  state.ports = [TASK];
  expect([call, ...toPorts].map((one) => one())).toEqual(["held", "passed", "passed", "passed"]);
  state.applied = { ...state.applied, cgroupIds: [TASK] };
  expect(call()).toBe("passed");
});

test("a bridged task waits until the data threads know both its address and its workload", () => {
  const address = "172.26.64.2";
  const claim: [string, string][] = [["default/app-1", address]];
  const applied = { ids: [ID], workloads: ["default/app-1"], cgroupIds: [TASK], classIds: [] };
  for (const first of [{ containers: claim }, { applied }]) {
    const { state, connect } = host();
    state.addresses = [address];
    const call = connect(address, "mesh");
    expect(connect("172.26.64.3", "mesh")(0)).toBe("passed");
    Object.assign(state, first);
    expect(call(5_000)).toBe("held");
    Object.assign(state, { containers: claim, applied });
    expect(call()).toBe("passed");
  }
});

test("a container without a name waits for as long as no runtime reports names", () => {
  const { state, connect, clock } = host({ path: `n/${"0".repeat(64)}`, cgroupIds: [TASK] });
  clock.pass(3_600_000);
  state.lacksNames = true;
  expect(connect(TASK, "mesh")()).toBe("held");
  state.applied = { ...NOTHING, cgroupIds: [TASK] };
  expect(connect(TASK, "mesh")(0)).toBe("passed");
});

test("other programs do not wait for a new task, nor does its call to its platform's agent", () => {
  const { connect } = host();
  expect(connect(OTHER, "mesh")(0)).toBe("passed");
  expect(connect(TASK, "undeclared_port", OTHER)(0)).toBe("passed");
});

test("a call to the Mesos agent does not wait, although its listener has the task's class id", () => {
  const { connect } = host({ path: `mesos/${ID}`, cgroupIds: [], classId: 7 });
  expect(connect(TASK, "undeclared_port", 5151)(0)).toBe("passed");
  expect(connect(OTHER, "undeclared_port", 31_000)()).toBe("held");
});

test("an unselected container waits only until the runtime and the server have reported it", () => {
  const path = `nomad.slice/docker-${"0".repeat(64)}.scope`;
  const { state, connect } = host({ path, cgroupIds: [TASK] });
  const call = connect(TASK, "mesh");
  state.cgroups = [[`app-${ID}`, path]];
  expect(call()).toBe("held");
  state.unselected = [ID];
  expect(call()).toBe("passed");
});

test("a task that no source reports stays closed and without an identity, and delays no other program", () => {
  const { tasks, connect, clock } = host();
  clock.pass(3_600_000);
  expect(connect(TASK, "mesh")(TASK_WAIT_MS + 100)).toBe("dropped");
  expect(connect(OTHER, "undeclared_port", TASK)(TASK_WAIT_MS + 100)).toBe("dropped");
  for (const port of [OTHER, CLOSED])
    expect(connect(OTHER, "undeclared_port", port)(0)).toBe("passed");
  const flowOf = (port: number) => ({
    from: { address: "", port },
    to: { address: "", port: 53 },
    isLocal: true,
  });
  expect([TASK, OTHER].map((port) => tasks.isWaiting(flowOf(port), true))).toEqual([true, false]);
});

test("a port without a listener waits for an unknown task on a bridge, unless another task has it", () => {
  const { state, connect, clock } = host();
  state.addresses = ["172.26.64.2"];
  clock.pass(3_600_000);
  expect(connect(OTHER, "undeclared_port", CLOSED)()).toBe("held");
  state.server = { selected: [], ports: { ...PORTS, open: [[CLOSED, CLOSED]] } };
  expect(connect(OTHER, "undeclared_port", CLOSED)(0)).toBe("passed");
});

test("a Mesos agent reaches the executor of a task that the server has not reported", () => {
  const { state, connect } = host();
  state.server = { selected: [], ports: { ...PORTS, hasStaticPorts: false } };
  expect(connect(OTHER, "undeclared_port", TASK)(0)).toBe("passed");
});

test("an unreported task waits for a bounded time if the server may not report every task", () => {
  const { state, connect } = host();
  state.server = {};
  expect(connect(TASK, "mesh")(TASK_WAIT_MS + 100)).toBe("passed");
});

test("a selected task does not proceed at that time while its rules are late", () => {
  const { state, connect } = host();
  state.declared = [ID];
  expect(connect(TASK, "mesh")(TASK_WAIT_MS + 100)).toBe("dropped");
  expect(connect(TASK, "mesh")()).toBe("held");
});

test("neither a flood nor an upgrade lets a SYN reach a new task", () => {
  const { tasks, connect } = host();
  const calls = Array.from({ length: HELD_MAX + 1 }, () => connect(OTHER, "undeclared_port", TASK));
  expect(calls.at(-1)?.()).toBe("dropped");
  tasks.close();
  expect(calls[0]?.()).toBe("dropped");
});
