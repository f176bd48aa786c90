// Tests the serving agent and an old process, connected by an in-memory channel.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import type { Sources } from "#agent/control/config/snapshot-store.ts";
import { renderPrometheus } from "#agent/observe/metrics/prometheus.ts";
import { type SeriesAnnouncement, SeriesTable } from "#agent/observe/metrics/series.ts";
import type { LineChannel, LineEvents } from "#agent/os/files/line-socket.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { LimitCounters } from "./limit-usage.ts";
import type { FromOldProcess, ToOldProcess } from "./old-process-messages.ts";
import {
  LASTING_SECONDS,
  OldProcesses,
  type SharedState,
  SILENT_POLLS_MAX,
} from "./old-processes.ts";
import { ReplacedProcess, UNATTENDED_MS } from "./replaced-process.ts";

const sourcesOf = (...hashes: readonly string[]): Sources => ({
  manifest: { payload: hashes.join(), signature: "", certificates: [] },
  units: hashes.map((hash) => ({ hash, body: `body of ${hash}` })),
});
const keysOf = (root: string) => ({ identities: [], trustBundle: [root] });

const callFrom = (port: number) => ({
  from: { address: "10.0.0.1", port },
  at: { address: "127.0.0.1", port: 15_001 },
  to: { address: "10.0.0.2", port: 80 },
});

/** One cluster, whose slots begin at `first`. */
function usageAt(first: number) {
  const slots = new SharedSlots(new ArrayBuffer(1_024));
  const clusters = [{ slots: { connections: first, requests: first + 2 } }];
  const snapshot = { clusters, workloads: [] } as unknown as Snapshot;
  const callerSlots = { first: 200, count: 8, step: 2 };
  const slotKeys = () => [["db", first] as const];
  return {
    slots,
    usage: new LimitCounters({ slots, callerSlots, snapshot: () => snapshot, slotKeys }),
  };
}

class World {
  readonly clock = new VirtualClock();
  readonly events: string[] = [];
  readonly sent: ToOldProcess[] = [];
  readonly old = usageAt(70);
  readonly #series: SeriesAnnouncement[] = [];
  readonly table = new SeriesTable({ cells: 1_024 }, (one) => this.#series.push(one));
  readonly process: ReplacedProcess;
  state: SharedState = { keys: keysOf("one"), sources: sourcesOf("a", "b"), accessLog: "off" };
  compiler: "works" | "fails" | "hangs" = "works";
  isSilent = false;
  isSuccessorRunning = true;
  /** Closes the newest channel, as the kernel does when the agent dies. */
  killAgent = (): void => {};
  #accept: ((channel: LineChannel<FromOldProcess>) => LineEvents<ToOldProcess>) | undefined;

  constructor(isManaged = true) {
    this.process = new ReplacedProcess(
      { isManaged },
      {
        clock: this.clock,
        timers: this.clock,
        log: SILENT_LOG,
        usage: this.old.usage,
        listen: (accept) => {
          this.#accept = accept;
          return { close() {} };
        },
        useRevoked: () => undefined,
        useKeys: ({ trustBundle }) => void this.events.push(`keys ${trustBundle}`),
        useVersion: async ({ units }) => {
          if (this.compiler === "hangs") await new Promise(() => {});
          this.events.push(units.map(({ body }) => body).join());
          return this.compiler === "works" ? ok(undefined) : err("unknown kind");
        },
        useHealth: ({ down }) => void this.events.push(`down ${down}`),
        useAccessLog() {},
        cut: () => void this.events.push("cut"),
        redirectedCalls: async () => ({ calls: [callFrom(2)], isWhole: true }),
        series: () => [{ memory: this.table.memory, series: this.#series }],
        takeCalls: () => undefined,
        facts: () => ({ build: "1.0", residentBytes: 1 }),
      },
    );
    this.table.counter("calls").add(100);
    this.old.slots.write(0, 3);
    this.process.open();
    this.process.begin(() => this.isSuccessorRunning);
  }

  startAgent() {
    const { slots, usage } = usageAt(90);
    const agent = new OldProcesses(
      { processesMax: 1 },
      {
        timers: this.clock,
        log: SILENT_LOG,
        usage,
        pids: () => [42],
        connect: (_, events) => this.#connect(events),
        kill: (pid) => void this.events.push(`kill ${pid}`),
        onCalls() {},
        state: () => this.state,
      },
    );
    agent.attach();
    return { agent, slots };
  }

  #connect(agent: LineEvents<FromOldProcess>): LineChannel<ToOldProcess> {
    const later = (run: () => void): void => void this.clock.after(1, run);
    const old = this.#accept?.({
      send: (message) => later(() => this.isSilent || agent.onMessage(message)),
      close: async () => later(() => agent.onClose()),
    });
    this.killAgent = () => old?.onClose();
    return {
      send: (message) => {
        this.sent.push(message);
        later(() => old?.onMessage(message));
      },
      close: async () => later(() => old?.onClose()),
    };
  }

  async pass(ms: number, stepMs = 100): Promise<void> {
    for (let passed = 0; passed < ms; passed += stepMs) {
      this.clock.pass(stepMs);
      await new Promise((resolve) => setImmediate(resolve));
    }
  }
}

test("an old process gets each change of keys, and of a burst of versions only the last one's new units", async () => {
  const world = new World();
  const { agent } = world.startAgent();
  for (const last of ["c", "d"]) {
    world.state = { ...world.state, sources: sourcesOf("a", last) };
    agent.publish();
  }
  await world.pass(1_000);
  world.state = { ...world.state, keys: keysOf("two") };
  agent.publish();
  await world.pass(100);
  expect(world.events).toEqual([
    "keys one",
    "body of a,body of b",
    "body of a,body of d",
    "keys two",
  ]);
  expect(world.sent.at(-2)).toMatchObject({ units: ["a", { hash: "d" }] });
});

test("each count of an old process appears once, in the agent that serves at that time", async () => {
  const world = new World();
  const first = world.startAgent().agent;
  world.table.counter("calls").add(5);
  world.table.histogram("took", {}, [10]).observe(7);
  await world.pass(3_000);
  const second = world.startAgent().agent;
  first.detach("replaced");
  world.table.counter("calls").add(2);
  void world.process.close();
  await world.pass(100);
  expect(renderPrometheus(first.series)).toMatch(/^calls 5\n[\s\S]*^took_sum 7\n/m);
  expect(renderPrometheus(second.series)).toBe("# TYPE calls counter\ncalls 2\n");
  expect([second.status, world.events.includes("cut")]).toEqual([[], false]);
});

test("an old process's usage counts against the agent's limits from the relay handover until it ends", async () => {
  const world = new World();
  for (const slot of [70, 72, 202]) world.old.slots.write(slot, 2);
  const { slots } = world.startAgent();
  const held = () => [0, 90, 92, 202].map((slot) => slots.read(slot));
  for (const connections of [6, 5, 4, 3]) {
    world.old.slots.write(0, connections);
    await world.pass(1_000);
  }
  expect(held()).toEqual([0, 0, 0, 0]);
  await world.pass(3_000);
  expect(held()).toEqual([3, 2, 2, 2]);
  void world.process.close();
  await world.pass(100);
  expect(held()).toEqual([0, 0, 0, 0]);
});

test("beyond the limit the oldest process is stopped, not counting recent or empty ones", () => {
  const clock = new VirtualClock();
  const channels = new Map<number, LineEvents<FromOldProcess>>();
  const stopped: number[] = [];
  new OldProcesses(
    { processesMax: 2 },
    {
      timers: clock,
      log: SILENT_LOG,
      usage: usageAt(90).usage,
      kill() {},
      onCalls() {},
      pids: () => [1, 2, 3, 4],
      connect: (pid, events) => {
        channels.set(pid, events);
        const send = ({ type }: ToOldProcess) => void (type === "stop" && stopped.push(pid));
        return { send, close: async () => {} };
      },
      state: () => ({ keys: undefined, sources: undefined, accessLog: "off" }),
    },
  ).attach();
  const report = (pid: number, replacedSeconds: number, connections: number): void => {
    const facts = { build: "1.0", residentBytes: 1, series: [] };
    channels.get(pid)?.onMessage({ type: "report", ...facts, replacedSeconds, connections });
    clock.pass(2_000);
  };
  report(1, 5_000, 1);
  report(2, 9_000, 1);
  report(3, 4_000, 0);
  report(4, LASTING_SECONDS - 1, 1);
  expect(stopped).toEqual([]);
  report(4, LASTING_SECONDS, 1);
  report(2, 9_004, 1);
  expect(stopped).toEqual([2]);
});

test("an old process that is attached to an agent has no time limit", async () => {
  const world = new World();
  world.startAgent();
  await world.pass(1_000);
  await world.pass(4 * UNATTENDED_MS, 60_000);
  expect(world.events).toEqual(["keys one", "body of a,body of b"]);
});

test("an old process that cannot compile a version cuts its connections", async () => {
  const world = new World();
  world.compiler = "fails";
  world.startAgent();
  await world.pass(100);
  expect(world.events.at(-1)).toBe("cut");
});

test.each(["reports", "applies"])("an old process that no longer %s is killed", async (what) => {
  const world = new World();
  if (what === "reports") world.isSilent = true;
  else world.compiler = "hangs";
  world.startAgent();
  await world.pass(1_000 * (SILENT_POLLS_MAX - 2), 1_000);
  expect(world.events).not.toContain("kill 42");
  await world.pass(3_000, 1_000);
  expect(world.events.at(-1)).toBe("kill 42");
});

test("under systemd an old process exits when the serving agent dies, and resets no relay", async () => {
  const world = new World();
  world.startAgent();
  await world.pass(100);
  world.killAgent();
  await world.pass(300);
  await world.process.abandoned;
  expect(world.events).not.toContain("cut");
});

test("under systemd an old process exits when its successor dies before connecting", async () => {
  const world = new World();
  world.isSuccessorRunning = false;
  await world.pass(2_000);
  await world.process.abandoned;
  expect(world.events).not.toContain("cut");
});

test.each(["older", "dead without systemd"])(
  "connections stay for 15 minutes while the agent is %s",
  async (agentIs) => {
    const world = new World(agentIs === "older");
    const { agent } = world.startAgent();
    await world.pass(100);
    agent.detach("replaced");
    if (agentIs !== "older") world.killAgent();
    await world.pass(UNATTENDED_MS - 60_000, 60_000);
    expect(world.events).not.toContain("cut");
    await world.pass(120_000, 60_000);
    expect(world.events.at(-1)).toBe("cut");
  },
);

test.each([
  ["replies during a compile", [1, 2], true],
  ["is silent", [1], false],
])("redirected connections are listed with an old process that %s", async (_, ports, isWhole) => {
  const world = new World();
  world.compiler = "hangs";
  const { agent } = world.startAgent();
  await world.pass(200);
  world.isSilent = !isWhole;
  const all = agent.withRedirectedCalls(Promise.resolve({ calls: [callFrom(1)], isWhole: true }));
  await world.pass(2_000);
  expect(await all).toEqual({ calls: ports.map(callFrom), isWhole });
});

test("an old process gets each change of health, after the version that it belongs to", async () => {
  const world = new World();
  const { agent } = world.startAgent();
  const health = { overrides: {}, own: undefined, down: ["b"] };
  world.state = { ...world.state, sources: sourcesOf("c"), health };
  agent.publish();
  await world.pass(5_000);
  expect(world.events.slice(-2)).toEqual(["body of c", "down b"]);
});
