// Tests supervision of data threads: snapshot delivery, replacement, stall detection and draining.

import { expect, spyOn, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { renderPrometheus } from "#agent/observe/metrics/prometheus.ts";
import { type SeriesAnnouncement, SeriesTable } from "#agent/observe/metrics/series.ts";
import * as threadTime from "#agent/os/sys/thread-time.ts";
import type { Endpoint } from "#agent/policy/clusters.ts";
import { PIECE_ITEMS_MAX, SnapshotAssembly } from "#agent/policy/lookup/snapshot-chunks.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { recordOf } from "#test/support/replay/records.ts";
import { DEATHS_WINDOW_MS } from "./crash-loop.ts";
import type { Autoscaling, DataThreadsDeps } from "./data-thread.ts";
import { DataThreads } from "./data-threads.ts";
import type { ThreadConfig, ThreadEvents, ThreadHandle, ToThread } from "./thread-messages.ts";

const KEYS = { identities: [], trustBundle: ["root"] };
const NOTHING = { mappings: [], descriptors: [] };
const SLOTS = new SharedArrayBuffer(64);
const config = (index: number): ThreadConfig => ({
  index,
  seed: 1,
  slots: SLOTS,
  slotUsage: new SharedArrayBuffer(64),
  beat: new SharedArrayBuffer(4),
  allowsTestFaults: false,
  buckets: { memory: new SharedArrayBuffer(16), reserved: 0, seed: [1, 2] },
  resumptionMemory: { issuers: SLOTS, mailboxes: SLOTS },
  connectionsMax: 10,
  windowSlots: { first: 8, count: 3 },
  callerSlots: { first: 0, count: 2 },
  http: {
    headersMax: 100,
    headerTimeoutMs: 10_000,
    bodyTimeoutMs: 0,
    streamIdleTimeoutMs: 0,
    tcpIdleTimeoutMs: 0,
  },
  drainTimeoutMs: 100,
  accessLog: "off",
  hostListenerPort: 1,
  inboundPort: 2,
  containerPort: 3,
  meshPort: 3,
  hasIpv6: false,
  listensIpv6: false,
  usesUring: false,
  resumesSessions: true,
  isRedirected: false,
  watchesHost: false,
  checksConnects: false,
  resolvers: [],
  fallbackResolvers: [],
  searchDomains: [],
  dns: undefined,
  notifySocket: undefined,
  opensListeners: true,
  receivesDatagrams: true,
  flowFileFd: -1,
  kept: [],
  credentialDirs: [],
  challengeDir: "",
});
const snapshot = (version: number, endpoints = 1): Snapshot => ({
  epoch: 1,
  version,
  trustDomain: "mesh",
  host: { name: "a", identity: "spiffe://mesh/a", addresses: [] },
  workloads: [],
  services: [],
  clusters: [],
  endpoints: Array.from({ length: endpoints }, (_, i) => ({ id: `${i}` }) as Endpoint),
  outboundPolicy: "allow_any",
});

/**
 * A fake data thread. Records the messages that it receives, and acks snapshot chunks when the test
 * requests it.
 */
class FakeThread implements ThreadHandle {
  readonly received: ToThread[] = [];
  readonly events: ThreadEvents;
  readonly #assembly = new SnapshotAssembly();
  #untaken = 0;
  isStopped = false;
  ended: string | undefined;
  isInterruptible = true;

  constructor(events: ThreadEvents) {
    this.events = events;
  }

  send(message: ToThread): void {
    this.received.push(message);
    if (message.type === "snapshot") this.#untaken++;
  }

  stop(): void {
    this.isStopped = true;
  }

  end(reason: string): void {
    this.ended = reason;
  }

  /** Simulates one loop iteration. */
  iterate(): void {
    const [first] = this.received;
    if (first?.type === "start") Atomics.add(new Int32Array(first.config.beat), 0, 1);
  }

  /** Processes the pending chunks, and returns how many were queued. */
  take(): number {
    const queued = this.#untaken;
    const pieces = this.received
      .flatMap((m) => (m.type === "snapshot" ? [m.piece] : []))
      .slice(-queued);
    this.#untaken = 0;
    for (const piece of queued > 0 ? pieces : []) {
      const whole = this.#assembly.add(structuredClone(piece));
      if (whole !== undefined) this.serve(whole.epoch, whole.version);
      this.events.onMessage({ type: "chunk_ack" });
    }
    return queued;
  }

  /** Processes chunks until none is left, and returns the most that were queued at once. */
  takeAll(): number {
    let most = 0;
    for (let queued = this.take(); queued > 0; queued = this.take()) most = Math.max(most, queued);
    return most;
  }

  serve(epoch: number, version: number): void {
    this.events.onMessage({ type: "serving", epoch, version });
  }
}

const NO_NAMES: DataThreadsDeps["names"] = {
  used() {},
  onLookupEvent() {},
  results: [],
  wanted: [],
};

function start(count: number, names = NO_NAMES, growth?: Autoscaling, log = SILENT_LOG) {
  const spawned: FakeThread[] = [];
  const served: number[] = [];
  const unable: string[] = [];
  const closed: number[] = [];
  const fewer: number[] = [];
  const clock = new VirtualClock();
  /** Time in which no timer runs. */
  const later = { ms: 0 };
  const threads = new DataThreads({
    log,
    names,
    issuerKeys: { wanted: () => {}, keySets: [] },
    clock: { nowMs: () => clock.nowMs() + later.ms },
    timers: clock,
    spawn: (events) => {
      const thread = new FakeThread(events);
      spawned.push(thread);
      return thread;
    },
    closeLeftBehind: ({ descriptors }) => closed.push(descriptors.epoll),
    writeAudit: () => undefined,
    accessLines: { onEvent() {}, onThreadExit() {} },
    onHostChanged: () => {},
    onHeartbeatEvent: () => {},
    onLoadEnded: () => fewer.push(clock.nowMs()),
    failingEndpoints: () => undefined,
    onPeerSilent() {},
    readinessOverrides: () => ({}),
    onHostLost: () => {},
    onServing: (_epoch, version) => served.push(version),
    onFatal: (error) => unable.push(error.message),
  });
  threads.start(
    Array.from({ length: count }, (_, index) => config(index)),
    growth,
  );
  const thread = (index: number): FakeThread => {
    const found = spawned[index];
    if (found === undefined) throw new Error(`no thread ${index} was started`);
    return found;
  };
  return { threads, spawned, served, unable, closed, fewer, clock, later, thread };
}

/** Replies to the thread's last query. */
function reply(thread: { received: ToThread[]; events: ThreadEvents }, result?: unknown): void {
  const query = thread.received.findLast((message) => message.type === "query");
  if (query !== undefined) thread.events.onMessage({ ...query, type: "reply", result });
}

test("a version is served only when all threads serve it, one that fell behind included", () => {
  const { threads, served, thread } = start(2);
  threads.setSnapshot(snapshot(7));
  thread(0).takeAll();
  expect(served).toEqual([]);
  threads.setSnapshot(snapshot(8));
  thread(0).takeAll();
  thread(1).takeAll();
  expect(served).toEqual([8]);
  thread(1).serve(1, 7);
  expect(served).toEqual([8]);
});

test("a thread has at most one snapshot chunk queued, and a newer snapshot supersedes the rest", () => {
  const { threads, served, thread } = start(1);
  threads.setSnapshot(snapshot(1, 50 * PIECE_ITEMS_MAX));
  for (let i = 0; i < 10; i++) expect(thread(0).take()).toBe(1);
  threads.setSnapshot(snapshot(2, 2 * PIECE_ITEMS_MAX));
  expect(thread(0).takeAll()).toBe(1);
  expect(served).toEqual([2]);
  expect(thread(0).received.filter((m) => m.type === "snapshot")).toHaveLength(11 + 2);
});

test("redirected connections are collected from all threads, and a missing reply marks the list incomplete", async () => {
  const { threads, thread, clock } = start(2);
  const call = {
    from: { address: "10.0.0.1", port: 40_000 },
    at: { address: "127.0.0.1", port: 14_481 },
    to: { address: "10.0.0.2", port: 80 },
  };
  const all = threads.redirectedCalls();
  for (const index of [0, 1]) {
    expect(thread(index).received.at(-1)).toMatchObject({ type: "query", name: "redirected" });
    reply(thread(index), [call]);
  }
  expect(await all).toEqual({ calls: [call, call], isWhole: true });
  const some = threads.redirectedCalls();
  reply(thread(1), [call]);
  clock.pass(1_000);
  expect(await some).toEqual({ calls: [call], isWhole: false });
});

test("threads start with the current debug level, and all receive a change", () => {
  const log = { ...SILENT_LOG, isDebug: true };
  const { threads, spawned } = start(2, NO_NAMES, undefined, log);
  for (const isDebug of [false, true]) {
    log.isDebug = isDebug;
    threads.syncLogLevel();
  }
  const switches = ({ received }: FakeThread) =>
    received.flatMap((m) => (m.type === "debug" ? m.isOn : []));
  expect(spawned.map(switches)).toEqual(Array(2).fill([true, false, true]));
  expect(start(1).spawned.map(switches)).toEqual([[]]);
});

test("a replacement gets the keys and the last snapshot, and the death of a thread leaves the others alone", () => {
  const { threads, spawned, served, thread } = start(2);
  threads.setKeys(KEYS);
  threads.setSnapshot(snapshot(1));
  for (const one of spawned) one.takeAll();
  threads.setSnapshot(snapshot(2));
  thread(0).events.onExit("gone");
  expect(spawned).toHaveLength(3);
  thread(2).takeAll();
  expect(
    thread(2)
      .received.map((m) => m.type)
      .slice(0, 2),
  ).toEqual(["start", "keys"]);
  expect(thread(2).received[0]).toMatchObject({ type: "start", config: { index: 0 } });
  thread(1).takeAll();
  expect(served).toEqual([1, 2]);
  expect([threads.restarts, threads.count]).toEqual([1, 2]);
});

test("one thread resolves names for all, and its replacement receives the known names", () => {
  const received = [{ name: "db.example", positions: ["192.0.2.1"], first: "192.0.2.1" }];
  const used: string[] = [];
  const names = {
    ...NO_NAMES,
    used: (name: string) => used.push(name),
    wanted: ["db.example"],
    results: received,
  };
  const { threads, thread } = start(2, names);
  const nameMessages = (index: number): unknown[] =>
    thread(index).received.filter(({ type }) => type === "resolve" || type === "names");
  const lookUp = { type: "resolve", names: ["db.example"], dropped: [] };
  expect([nameMessages(0), nameMessages(1)]).toEqual([
    [{ type: "names", names: received }, lookUp],
    [{ type: "names", names: received }],
  ]);
  thread(1).events.onMessage({ type: "name_used", name: "api.example" });
  threads.lookUp(used, []);
  expect(thread(0).received.at(-1)).toEqual({
    type: "resolve",
    names: ["api.example"],
    dropped: [],
  });
  thread(0).events.onExit("gone");
  expect(nameMessages(2)).toEqual([{ type: "names", names: received }, lookUp]);
});

test("a dead thread's descriptors are closed, and its counts are added to its replacement's", () => {
  const { threads, closed, thread } = start(1);
  const count = (by: FakeThread, requests: number): void => {
    const table = new SeriesTable({ cells: 1024 }, (series) =>
      by.events.onMessage({ type: "series", series }),
    );
    const descriptors = { epoll: requests, ring: undefined };
    by.events.onMessage({
      type: "started",
      series: table.memory,
      descriptors,
      resources: NOTHING,
      tid: 1,
    });
    table.counter("requests_total", { code: "200" }).add(requests);
  };
  count(thread(0), 5);
  thread(0).events.onExit("gone");
  expect(renderPrometheus(threads.series)).toContain('requests_total{code="200"} 5\n');
  expect(closed).toEqual([5]);
  count(thread(1), 2);
  expect(renderPrometheus(threads.series)).toContain('requests_total{code="200"} 7\n');
});

test("threads are stopped once all have ended, or after half a second", async () => {
  const { threads, clock, thread } = start(2);
  const stopped = threads.stop();
  const all = [thread(0), thread(1)];
  expect(all.map(({ received }) => received.at(-1))).toMatchObject([
    { name: "end" },
    { name: "end" },
  ]);
  reply(thread(0));
  clock.pass(499);
  await Promise.resolve();
  expect(all.map((one) => one.isStopped)).toEqual([false, false]);
  clock.pass(1);
  await stopped;
  expect(all.map((one) => one.isStopped)).toEqual([true, true]);
});

test("a thread that was stopped, or was replaced before, is not replaced when it ends", async () => {
  const { threads, spawned, thread } = start(1);
  thread(0).events.onExit("gone");
  thread(0).events.onExit("gone again");
  expect(spawned).toHaveLength(2);
  const stopped = threads.stop();
  reply(thread(1));
  await stopped;
  thread(1).events.onExit("stopped");
  expect([spawned.length, thread(1).isStopped]).toEqual([2, true]);
});

test("a replacement uses the latest access log setting", () => {
  const { threads, thread } = start(1);
  threads.setAccessLog("errors");
  thread(0).events.onExit("gone");
  expect(thread(1).received[0]).toEqual({
    type: "start",
    config: { ...config(0), accessLog: "errors" },
  });
});

test("a thread that cannot listen ends the agent with its reason, and is not replaced", () => {
  const { spawned, unable, thread } = start(1);
  thread(0).events.onMessage({ type: "cannot_listen", reason: "port 15001 is taken" });
  expect([unable, spawned.length]).toEqual([["port 15001 is taken"], 1]);
});

test("a thread that stalls for 2 s is replaced, while the others keep running", () => {
  const { threads, clock, spawned, unable, thread } = start(2);
  const iterateBoth = (): void => {
    thread(0).iterate();
    thread(1).iterate();
  };
  for (let i = 0; i < 4; i++, clock.pass(500)) iterateBoth();
  for (let i = 0; i < 4; i++, clock.pass(500)) thread(1).iterate();
  expect([thread(0).ended, thread(1).ended]).toEqual([
    expect.stringContaining("stalled"),
    undefined,
  ]);
  thread(0).events.onExit(thread(0).ended ?? "");
  for (let i = 0; i < 10; i++, clock.pass(500)) thread(1).iterate();
  expect([spawned.length, threads.restarts, unable.length]).toEqual([3, 1, 0]);
  expect(thread(2).ended).toBeUndefined(); // Loading may take longer than a loop iteration.
});

test("a thread that spins on a quarter of a core is ended as soon as it has had enough CPU", () => {
  const { clock, thread } = start(1);
  const startMs = clock.nowMs();
  using _ = spyOn(threadTime, "threadActivity").mockImplementation(() => ({
    ranMs: clock.nowMs() / 4,
    isRunnable: true,
  }));
  thread(0).iterate();
  clock.until(() => thread(0).ended !== undefined);
  expect(clock.nowMs() - startMs).toBeWithin(6_000, 6_400);
});

test("a thread that only waits for a core is not ended, and counts as responsive", () => {
  const { clock, threads, thread } = start(1);
  const activity = { ranMs: 9_000, isRunnable: true };
  using _ = spyOn(threadTime, "threadActivity").mockImplementation(() => activity);
  thread(0).iterate();
  threads.ping();
  clock.pass(30_000);
  expect([thread(0).ended, threads.areResponsive]).toEqual([undefined, true]);
  activity.isRunnable = false;
  expect(threads.areResponsive).toBe(false);
});

test("a thread that cannot be ended ends the agent", () => {
  const { clock, unable, thread } = start(1);
  thread(0).iterate();
  clock.until(() => thread(0).ended !== undefined);
  expect(thread(0).ended).toContain("stalled");
  clock.pass(1_900);
  expect(unable).toEqual([]);
  clock.pass(200);
  expect(unable).toEqual([expect.stringContaining("cannot be terminated")]);
});

test("a stalled thread that the runtime cannot interrupt ends the agent, and is not replaced", () => {
  const { clock, unable, spawned, thread } = start(1);
  thread(0).isInterruptible = false;
  thread(0).iterate();
  clock.until(() => unable.length > 0);
  expect(unable).toEqual([expect.stringContaining("cannot be terminated")]);
  expect([thread(0).ended, spawned.length]).toEqual([undefined, 1]);
});

test("a stalled thread is replaced if its exit event is queued after an overdue timer", () => {
  const { clock, unable, spawned, thread } = start(1);
  thread(0).iterate();
  clock.until(() => thread(0).ended !== undefined);
  clock.stall(5_000);
  thread(0).events.onExit("stalled");
  clock.pass(5_000);
  expect([unable, spawned.length]).toEqual([[], 2]);
});

test("threads that die again and again end the agent, with the last one's reason", () => {
  const { threads, spawned, unable, thread } = start(1);
  for (let i = 0; i < 5; i++) thread(i).events.onExit("gone");
  expect([threads.restarts, spawned.length, unable.length]).toEqual([5, 6, 0]);
  thread(5).events.onExit("the last straw");
  expect([threads.restarts, spawned.length, unable.length]).toEqual([5, 6, 1]);
  expect(unable[0]).toContain("6 times within 10 minutes");
  expect(unable[0]).toContain("the last straw");
});

test("occasional thread deaths are tolerated indefinitely, with counts kept and tables bounded", () => {
  const { later, threads, unable, thread } = start(1);
  for (let i = 0; i < 40; i++) {
    const series: SeriesAnnouncement[] = [];
    const table = new SeriesTable({ cells: 1024 }, (one) => series.push(one));
    table.counter("requests_total").add(1);
    const { events } = thread(i);
    events.onMessage({
      type: "started",
      series: table.memory,
      descriptors: { epoll: i, ring: undefined },
      resources: NOTHING,
      tid: 1,
    });
    for (const one of series) events.onMessage({ type: "series", series: one });
    events.onExit("once in a while");
    later.ms += 1;
    // The first of five deaths is forgotten only when the window has passed.
    if (i % 5 === 4) later.ms += DEATHS_WINDOW_MS - 5;
  }
  expect([threads.restarts, unable]).toEqual([40, []]);
  expect(renderPrometheus(threads.series)).toContain("requests_total 40\n");
  expect(threads.series.length).toBeLessThan(12);
  thread(40).events.onExit("again"); // The first of the last five deaths has just left the window.
  expect(unable).toEqual([]);
  thread(41).events.onExit("again"); // The second is still inside it.
  expect(unable).toHaveLength(1);
});

test("draining ends when every thread has drained or died, and dead threads are not replaced", async () => {
  const { threads, spawned, thread } = start(3);
  let isOver = false;
  const over = threads.drain().then(() => {
    isOver = true;
  });
  for (const one of spawned) expect(one.received.at(-1)).toEqual({ type: "drain" });
  thread(0).events.onMessage({ type: "drained", calls: recordOf(), resources: NOTHING });
  thread(1).events.onExit("gone");
  await Promise.resolve();
  expect(isOver).toBe(false);
  thread(2).events.onMessage({ type: "drained", calls: recordOf(), resources: NOTHING });
  await over;
  expect(spawned).toHaveLength(3);
});

test.each([
  ["serving", 2],
  ["drains", 1],
  ["drains while an upgrade fails", 1],
])("a saturated agent that %s has %d thread(s)", (state, count) => {
  const growth = {
    threadsMax: 2,
    cores: 2,
    quietMs: 10_000,
    configOf: config,
    spareCoreTimeMs: () => undefined,
  };
  using _saturated = spyOn(threadTime, "threadTimeMs").mockImplementation(() => clock.nowMs());
  const { threads, spawned, clock, thread } = start(1, NO_NAMES, growth);
  thread(0).events.onMessage({
    type: "started",
    tid: 1,
    descriptors: { epoll: 3, ring: undefined },
    resources: NOTHING,
    series: new SharedArrayBuffer(8),
  });
  threads.setSnapshot(snapshot(1));
  thread(0).takeAll();
  if (state !== "serving") void threads.drain();
  if (state.endsWith("fails")) threads.resume();
  for (let i = 0; i < 20; i++) {
    for (const one of spawned) one.iterate();
    clock.pass(250);
  }
  expect(spawned).toHaveLength(count);
});

test("a drained thread ends, is not replaced, and does not count as a restart", () => {
  const { threads, spawned, fewer, unable, thread } = start(2);
  for (let i = 0; i < 2; i++)
    thread(1).events.onMessage({ type: "drained", calls: recordOf(), resources: NOTHING });
  expect([thread(1).ended, thread(0).ended]).toEqual(["it has nothing left to do", undefined]);
  thread(1).events.onExit("it has nothing left to do");
  expect([threads.count, spawned.length, threads.restarts, fewer.length]).toEqual([1, 2, 0, 1]);
  expect(unable).toEqual([]);
});

test("a dead thread's held slots are released once, and other counts stay", () => {
  const { thread } = start(2);
  const slotsOf = (index: number): SharedSlots => {
    const [first] = thread(index).received;
    if (first?.type !== "start") throw new Error("a thread is told its configuration first");
    return new SharedSlots(first.config.slots, first.config.slotUsage);
  };
  const [doomed, other] = [slotsOf(0), slotsOf(1)];
  doomed.hold(3, 1);
  doomed.hold(3, 1);
  doomed.hold(3, -1);
  other.hold(3, 5);
  doomed.add(4, 7);
  expect([other.read(3), other.read(4)]).toEqual([6, 7]);
  thread(0).events.onExit("gone");
  expect([other.read(3), other.read(4)]).toEqual([5, 7]);
  slotsOf(2).hold(3, 1);
  thread(2).events.onExit("gone");
  expect(other.read(3)).toBe(5);
});

test("a liveness check waits for a loop iteration of each thread, except a new replacement", () => {
  const { threads, thread } = start(2);
  thread(0).iterate();
  thread(1).iterate();
  expect(threads.areResponsive).toBe(true);
  threads.ping();
  expect(threads.areResponsive).toBe(false);
  thread(0).iterate();
  expect(threads.areResponsive).toBe(false);
  thread(1).events.onExit("a test");
  expect(threads.areResponsive).toBe(true);
});

test("a revocation is confirmed when the last thread dies without a reply, and without threads", async () => {
  const { threads, spawned } = start(1);
  void threads.drain();
  const enforced = threads.setRevoked(["a"]);
  spawned[0]?.events.onExit("crashed");
  expect([enforced, threads.setRevoked(["b"])].map((one) => Bun.peek.status(one))).toEqual([
    "fulfilled",
    "fulfilled",
  ]);
});
