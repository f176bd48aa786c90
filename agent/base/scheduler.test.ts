// The order of tasks and the shares of groups, on a clock that only tasks advance.
import { expect, test } from "bun:test";
import { CONTENDED_SLICE_MS, IDLE_MS, RECENT_MS, Scheduler, SLICE_MS } from "./scheduler.ts";
import type { SchedulingGroup } from "./scheduling-group.ts";

class Thread {
  nowMs = 1_000;
  /** The part of each task's time for which the thread also waits for a core. */
  coreWaitShare = 0;
  readonly bugs: unknown[] = [];
  readonly seconds = new Map<string, number>();
  readonly usedMs = new Map<string, number>();
  idledMs = 0;
  #coreWaitMs = 0;
  #ran: string[] = [];
  readonly scheduler = new Scheduler({
    nowMs: () => this.nowMs,
    coreWaitMs: () => this.#coreWaitMs,
    onWaiting() {},
    onBug: (error) => this.bugs.push(error),
  });

  constructor() {
    this.scheduler.counterFor = (namespace, name) => ({
      add: (seconds) => add(this.seconds, `${namespace}/${name}`, seconds),
    });
  }

  /** `path` is `NAMESPACE/WORKLOAD`, and then a peer and a client. */
  group(path: string): SchedulingGroup {
    const [namespace = "", name = "", ...rest] = path.split("/");
    const workload = this.scheduler.groupOf({ namespace, name });
    return rest.reduce((group, child) => group.child(child), workload);
  }

  enqueue(path: string, costMs = 0.05, then = () => {}): void {
    this.scheduler.enqueue(this.group(path), () => {
      this.nowMs += costMs;
      this.#coreWaitMs += costMs * this.coreWaitShare;
      add(this.usedMs, path, costMs);
      this.#ran.push(path);
      then();
    });
  }

  /** Keeps `count` tasks waiting. */
  flood(path: string, costMs = 0.05, count = 100): void {
    const next = (): void => this.enqueue(path, costMs, next);
    for (let i = 0; i < count; i++) next();
  }

  /** Runs one iteration of an event loop, and returns the groups of its tasks. */
  slice(): string[] {
    if (this.scheduler.isIdling) {
      this.nowMs += 0.1;
      this.idledMs += 0.1;
    }
    this.#ran = [];
    this.scheduler.startSlice();
    this.scheduler.run();
    return this.#ran;
  }

  pass(ms: number): void {
    for (const untilMs = this.nowMs + ms; this.nowMs < untilMs; ) this.slice();
  }

  percents(...paths: string[]): number[] {
    const totalMs = [...this.usedMs.values()].reduce((a, b) => a + b);
    return paths.map((path) => Math.round((100 * (this.usedMs.get(path) ?? 0)) / totalMs));
  }
}

const add = (sums: Map<string, number>, key: string, amount: number): void =>
  void sums.set(key, (sums.get(key) ?? 0) + amount);

test("a quiet workload runs before a busy one's queue, and its output is sent at once", () => {
  const thread = new Thread();
  thread.flood("shop/web", 0.05, 5_000);
  thread.pass(100);
  for (let call = 0; call < 20; call++) {
    thread.enqueue("bank/web");
    expect(thread.slice()).toEqual(["bank/web"]);
    thread.pass(10);
  }
});

test("busy workloads get equal time, whatever their tasks cost and however many wait", () => {
  const thread = new Thread();
  thread.flood("a/cheap", 0.01, 1);
  thread.flood("b/many", 0.05, 1_000);
  thread.flood("c/expensive", 1, 10);
  thread.pass(3_000);
  for (const percent of thread.percents("a/cheap", "b/many", "c/expensive"))
    expect(Math.abs(percent - 33)).toBeLessThanOrEqual(1);
});

test("each level divides its time equally, so more workloads or clients gain nothing", () => {
  const thread = new Thread();
  const paths = ["bank/web", "shop/a", "shop/b", "shop/b/peer/1", "shop/b/peer/2"];
  for (const path of paths) thread.flood(path);
  thread.pass(3_000);
  const [bank, a, ...ofB] = thread.percents(...paths);
  expect([bank, a]).toEqual([50, 25]);
  expect(ofB.map((percent) => Math.round(percent / 6.25))).toEqual([2, 1, 1]);
});

test("a workload that was idle cannot save up time", () => {
  const thread = new Thread();
  thread.flood("shop/web");
  thread.pass(5_000);
  thread.flood("bank/web");
  thread.pass(100);
  thread.usedMs.clear();
  thread.pass(100);
  expect(thread.percents("shop/web", "bank/web")).toEqual([50, 50]);
});

test("every one of many groups gets its turn", () => {
  const thread = new Thread();
  for (let i = 0; i < 200; i++) thread.flood(`shop/w${i}`, 0.05, 1);
  thread.pass(100);
  expect(thread.usedMs.size).toBe(200);
});

test("slices are short only while a busy thread has had neighbours recently", () => {
  const thread = new Thread();
  const { scheduler } = thread;
  for (const path of ["bank/web", "shop/web"]) thread.enqueue(path);
  thread.slice();
  thread.slice();
  expect([scheduler.sliceMs, scheduler.mayRun]).toEqual([SLICE_MS, true]);
  thread.flood("shop/web", 0.125);
  thread.pass(100);
  expect(thread.slice()).toHaveLength(Math.ceil(CONTENDED_SLICE_MS / 0.125));
  thread.pass(RECENT_MS);
  expect(thread.slice()).toHaveLength(SLICE_MS / 0.125);
});

test("a workload that was last active long ago is no neighbour", () => {
  const thread = new Thread();
  thread.enqueue("bank/web/caller");
  thread.slice();
  thread.nowMs += RECENT_MS;
  thread.flood("shop/web/caller");
  thread.pass(100);
  expect([thread.scheduler.isBusy, thread.scheduler.isContended]).toEqual([true, false]);
});

test("the runtime's time between slices does not starve the agent's own tasks", () => {
  const thread = new Thread();
  const { scheduler } = thread;
  thread.flood("shop/web");
  thread.slice();
  thread.nowMs += 20;
  scheduler.charge();
  let hasRun = false;
  scheduler.enqueue(scheduler.root, () => (hasRun = true));
  thread.slice();
  expect(hasRun).toBe(true);
});

test("the host's other processes count as a neighbour only if they cause load", () => {
  const thread = new Thread();
  const host = thread.scheduler.groupOf(undefined);
  thread.flood("shop/web");
  thread.pass(100);
  thread.scheduler.enqueue(host, () => {});
  thread.pass(100);
  expect(thread.scheduler.isContended).toBe(false);
  for (let count = 0; count < 400; count++)
    thread.scheduler.enqueue(host, () => (thread.nowMs += 0.5));
  thread.pass(100);
  expect(thread.scheduler.isContended).toBe(true);
});

test.each([
  [["shop/web", "shop/web/caller", "shop/web//10.0.0.1", "shop/web//10.0.0.2"], false],
  [["shop/web/caller", "shop/web/other"], true],
  [["shop/web", "shop/api"], true],
])("the groups %p count as neighbours: %p", (paths, isContended) => {
  const thread = new Thread();
  for (const path of paths) thread.flood(path);
  thread.pass(100);
  expect(thread.scheduler.isContended).toBe(isContended);
});

test("urgent tasks precede the others of their group, and each kind keeps its order", () => {
  const thread = new Thread();
  const order: string[] = [];
  for (const name of ["a", "B", "c", "D"])
    thread.scheduler.enqueue(thread.group("shop/web"), () => order.push(name), name < "a");
  thread.slice();
  expect(order).toEqual(["B", "D", "a", "c"]);
});

test("a task that throws is reported, and the next one runs", () => {
  const thread = new Thread();
  thread.enqueue("shop/web", 0, () => JSON.parse("{"));
  thread.enqueue("shop/web", 0);
  expect([thread.slice().length, thread.bugs.length]).toEqual([2, 1]);
});

test("a slice ends on a clock that stands still", () => {
  const thread = new Thread();
  thread.flood("shop/web", 0);
  expect(thread.slice()).toHaveLength(1_024);
});

test("a workload's counter has the time of its peers, but not the thread's sleep", () => {
  const thread = new Thread();
  thread.enqueue("shop/web/peer", 250);
  thread.slice();
  thread.nowMs += 5_000;
  thread.enqueue("shop/web", 500);
  thread.slice();
  expect([...thread.seconds]).toEqual([["shop/web", 0.75]]);
});

/** One wake-up: each step enters a group, or the root for "", and works for its time. */
function wake(thread: Thread, ...steps: (readonly [path: string, ms: number])[]): void {
  const { scheduler } = thread;
  scheduler.startSlice();
  for (const [path, ms] of steps) {
    scheduler.enter(path === "" ? scheduler.root : thread.group(path));
    thread.nowMs += ms;
  }
  scheduler.enter(scheduler.root);
  scheduler.charge();
}

test.each([
  [false, { "shop/web": 0.875, "bank/web": 3 }],
  [true, { "shop/web": 0.25, "bank/web": 1 }],
])("contended: %p. Workloads pay for the root's work around theirs: %p", (isContended, seconds) => {
  const thread = new Thread();
  if (isContended) for (const path of ["x/a", "x/b"]) thread.enqueue(path, 20);
  while (thread.scheduler.waiting > 0) thread.slice();
  thread.seconds.clear();
  wake(thread, ["", 125], ["shop/web", 250], ["", 500], ["bank/web", 1_000], ["", 2_000]);
  expect(thread.scheduler.isContended).toBe(isContended);
  wake(thread, ["", 4_000]);
  expect(Object.fromEntries(thread.seconds)).toEqual(seconds);
});

test("no workload pays for a task of the root", () => {
  const thread = new Thread();
  const { scheduler } = thread;
  scheduler.enqueue(scheduler.root, () => (thread.nowMs += 500));
  scheduler.enter(thread.group("shop/web"));
  thread.nowMs += 250;
  scheduler.run();
  expect([...thread.seconds]).toEqual([["shop/web", 0.25]]);
});

/** Returns the part of the time in which the thread idles. */
function idledShare(coreWaitShare: number, callEveryMs: number): number {
  const thread = new Thread();
  thread.coreWaitShare = coreWaitShare;
  thread.flood("shop/web");
  thread.pass(100);
  const startMs = thread.nowMs;
  while (thread.nowMs < startMs + 4_000) {
    thread.enqueue("bank/web", 0.01);
    expect(thread.slice()).toEqual(["bank/web"]);
    thread.pass(callEveryMs);
  }
  return thread.idledMs / (thread.nowMs - startMs);
}

test("a thread idles after a light workload, and at most as long as it waits for a core", () => {
  expect(idledShare(0, 20)).toBe(0);
  expect(idledShare(0.5, 20)).toBeCloseTo(IDLE_MS / 20, 1);
  expect(idledShare(0.5, 20)).toBeGreaterThan(0.03);
  expect(idledShare(0.1, 0.5)).toBeLessThan(0.1);
});
