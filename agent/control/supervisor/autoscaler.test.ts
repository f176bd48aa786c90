// Tests autoscaling of data threads, and the handover of listeners and connections between them.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { type ScaledThread, ThreadAutoscaler } from "./autoscaler.ts";
import type { RebalanceFromThread, RebalanceToThread } from "./rebalance-messages.ts";
import { ThreadDemand } from "./thread-demand.ts";

const POLL_MS = 500;
const QUIET_MS = 10_000;

/** Returns the desired thread count after each poll, given each thread's load. */
function wanted(most: number, samples: readonly (readonly number[])[]): readonly number[] {
  const demand = new ThreadDemand({ threadsMax: most, cores: most, quietMs: QUIET_MS }, 0);
  return samples.map((busy, at) => demand.threadsFor(busy, most, (at + 1) * POLL_MS));
}

test("a thread busy for a second adds one thread and a saturated one adds three, up to the maximum", () => {
  expect(wanted(8, [[0.65], [0.65]])).toEqual([1, 2]);
  expect(wanted(8, [[0.65], [0.2], [0.65]])).toEqual([1, 1, 1]);
  expect(wanted(8, [[0.95]])).toEqual([4]);
  expect(wanted(3, [[0.95]])).toEqual([3]);
  expect(wanted(8, [[0.95, 0.1]])).toEqual([2]); // The other thread can take connections.
});

test("threads are removed only after fewer would have sufficed for the whole quiet period", () => {
  const quiet = Array.from({ length: QUIET_MS / POLL_MS }, () => [0.1, 0.1, 0.1, 0.1]);
  expect(wanted(4, quiet).at(-2)).toBe(4);
  expect(wanted(4, quiet).at(-1)).toBe(2);
  const withBurst = quiet.with(3, [0.5, 0.5, 0.1, 0.1]);
  expect(wanted(4, withBurst).at(-1)).toBe(4);
});

/** Fakes the data threads. Records the messages that they receive, and sends their replies. */
function world(most: number, spareCoreTimeMs = (): number | undefined => undefined) {
  const sent = new Map<number, RebalanceToThread[]>();
  const threads: ScaledThread[] = [];
  const times: number[] = [];
  const clock = { ms: 0, nowMs: () => clock.ms };
  const current = new Set<ScaledThread>();
  const start = (index: number): ScaledThread => {
    const life = sent.size;
    const messages: RebalanceToThread[] = [];
    sent.set(life, messages);
    const thread: ScaledThread = {
      serial: life,
      config: { index },
      tid: life,
      handle: { send: (message) => messages.push(message) },
      descriptors: { epoll: 100 + life },
      stage: index === 0 ? "serving" : "loading",
    };
    threads.push(thread);
    return thread;
  };
  const growth = new ThreadAutoscaler(
    { threadsMax: most, cores: most, quietMs: QUIET_MS },
    {
      clock,
      log: SILENT_LOG,
      threads: () => threads,
      timeMs: (tid) => times[tid] ?? 0,
      spareCoreTimeMs,
      start,
      isCurrent: (thread) => current.has(thread),
    },
  );
  current.add(start(0));
  const poll = (...busy: readonly number[]): void => {
    clock.ms += POLL_MS;
    for (const [at, part] of busy.entries()) times[at] = (times[at] ?? 0) + part * POLL_MS;
    growth.poll();
  };
  const thread = (at: number): ScaledThread => threads[at] as ScaledThread;
  return {
    growth,
    threads,
    poll,
    thread,
    serves(at: number): void {
      current.add(thread(at));
      growth.serves(thread(at));
    },
    sendFrom: (at: number, message: RebalanceFromThread) => growth.onMessage(thread(at), message),
    last: (life: number) => sent.get(life)?.at(-1),
    all: (life: number) => sent.get(life)?.map(({ type }) => type),
  };
}

/** Creates a world with two serving threads. */
function grown() {
  const on = world(2);
  on.poll(0);
  on.poll(0.9);
  on.serves(1);
  return on;
}
const SOCKETS = [{ fd: 7, name: "t1" }];

test("a new thread opens its listeners once it serves the newest version, and is given half of the connections", () => {
  const on = world(2);
  on.poll(0);
  on.poll(0.9);
  expect(on.threads).toHaveLength(2);
  on.growth.serves(on.thread(1)); // The thread still serves an old version.
  expect(on.all(1)).toEqual([]);
  on.serves(1);
  expect(on.all(1)).toEqual(["accept_listeners"]);
  expect(on.last(0)).toEqual({ type: "share", part: 0.5, to: [{ serial: 1, epoll: 101 }] });
});

test.each([
  [2, 0.1, 1],
  [2, 0.5, 2],
  [3, 0, 1],
  [6, 0, 3],
  [6, 2, 4],
])("a saturated thread on %d cores, of which %d are spare, grows to %d", (cores, spare, count) => {
  let spareMs = 0;
  const on = world(cores, () => spareMs);
  for (const busy of [0, 0.5, 0.5, 0.9, 0.9]) {
    spareMs += spare * POLL_MS;
    on.poll(busy);
  }
  expect(on.threads).toHaveLength(count);
});

test("the host's idle time before and after a load does not count as a spare core", () => {
  let spareMs = 0;
  const on = world(2, () => spareMs);
  for (const busy of [0, 0.5, 0, 0, 0.9, 0.9, 0.9, 0.9, 0.7]) {
    spareMs += busy < 0.9 ? POLL_MS : 0;
    on.poll(busy);
  }
  expect(on.threads).toHaveLength(1);
});

test("threads that start together cause one rebalance, when the last of them serves", () => {
  const on = world(4);
  on.poll(0);
  on.poll(0.9);
  for (const at of [2, 1]) on.serves(at);
  expect(on.all(0)).toEqual([]);
  on.serves(3);
  const to = [1, 2, 3].map((life) => ({ serial: life, epoll: 100 + life }));
  expect(on.last(0)).toEqual({ type: "share", part: 0.75, to });
  expect(on.all(0)).toEqual(["share"]);
});

test("a retiring thread hands its listeners to the first thread, and gets them back when load returns", () => {
  const on = grown();
  for (let i = 0; i <= QUIET_MS / POLL_MS + 2; i++) on.poll(0, 0);
  expect(on.last(1)).toEqual({ type: "release_listeners", set: 1, to: { serial: 0, epoll: 100 } });
  on.sendFrom(1, { type: "listeners_released", set: 1, sockets: SOCKETS });
  expect(on.last(0)).toEqual({ type: "accept_listeners", set: 1, sockets: SOCKETS });
  expect(on.last(1)).toEqual({ type: "leave", to: { serial: 0, epoll: 100 } });
  expect(on.growth.setsOf(on.thread(0))).toEqual([1]);
  on.poll(0.9);
  expect([on.last(1)?.type, on.threads.length]).toEqual(["cancel_leave", 2]);
  on.sendFrom(1, { type: "leave_cancelled" });
  expect(on.last(0)).toEqual({ type: "release_listeners", set: 1, to: { serial: 1, epoll: 101 } });
  on.sendFrom(0, { type: "listeners_released", set: 1, sockets: SOCKETS });
  expect(on.last(1)).toEqual({ type: "accept_listeners", set: 1, sockets: SOCKETS });
  expect(on.thread(1).stage).toBe("serving");
});

test("a retiring thread that a peer must reach gets its listeners back, and keeps them for a while", () => {
  const on = grown();
  const stayQuiet = (): void => {
    for (let i = 0; i <= QUIET_MS / POLL_MS + 2; i++) on.poll(0, 0);
  };
  stayQuiet();
  on.sendFrom(1, { type: "listeners_released", set: 1, sockets: SOCKETS });
  expect([1, 1, 0].map((at) => on.growth.recall(on.thread(at)))).toEqual([true, true, false]);
  on.sendFrom(1, { type: "leave_cancelled" });
  on.sendFrom(0, { type: "listeners_released", set: 1, sockets: SOCKETS });
  stayQuiet();
  expect(on.all(1)?.slice(-3)).toEqual(["leave", "cancel_leave", "accept_listeners"]);
  stayQuiet();
  expect(on.last(1)?.type).toBe("release_listeners");
});

test("connections are forwarded only to a thread that exists", () => {
  const on = grown();
  const connections = [{ fd: 9, workload: "default/client" }];
  on.sendFrom(0, { type: "connections_released", to: 1, connections });
  expect(on.last(1)).toEqual({ type: "accept_connections", connections });
  on.sendFrom(0, { type: "connections_released", to: 5, connections: [] });
  expect(on.last(1)).toEqual({ type: "accept_connections", connections });
});

test("listener handovers finish before an upgrade, and no new one starts during it", async () => {
  const on = grown();
  for (let i = 0; i <= QUIET_MS / POLL_MS + 2; i++) on.poll(0, 0);
  let isStill = false;
  const still = on.growth.pause().then(() => {
    isStill = true;
  });
  await Promise.resolve();
  expect(isStill).toBe(false);
  on.sendFrom(1, { type: "listeners_released", set: 1, sockets: SOCKETS });
  await still;
  on.poll(0.9);
  expect(on.last(1)?.type).toBe("leave");
  on.growth.resume();
  on.poll(0.9);
  on.poll(0.9);
  expect(on.last(1)?.type).toBe("cancel_leave");
});

test("a thread that waits for a dead thread's listeners opens new ones", () => {
  const on = grown();
  for (let i = 0; i <= QUIET_MS / POLL_MS + 2; i++) on.poll(0, 0);
  on.sendFrom(1, { type: "listeners_released", set: 1, sockets: SOCKETS });
  on.poll(0.9);
  on.sendFrom(1, { type: "leave_cancelled" });
  const [first] = on.threads.splice(0, 1);
  if (first === undefined) throw new Error("there was no first thread");
  on.growth.ended(first);
  on.growth.serves(on.thread(0));
  expect(on.last(1)).toEqual({ type: "accept_listeners", set: 1, sockets: [] });
});

test("a thread whose listeners were closed with the first thread opens new ones", () => {
  const on = grown();
  for (let i = 0; i <= QUIET_MS / POLL_MS + 2; i++) on.poll(0, 0);
  for (const first of on.threads.splice(0, 1)) on.growth.ended(first);
  on.sendFrom(0, { type: "listeners_released", set: 1, sockets: SOCKETS });
  expect(on.last(1)).toEqual({ type: "accept_listeners", set: 1, sockets: [] });
});
