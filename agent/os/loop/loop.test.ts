// Tests the event loop: its clock, poll delays, error handling and periodic upkeep.
import { expect, test } from "bun:test";
import { closeSync, openSync } from "node:fs";
import { AF_UNIX, EPOLLOUT, SOCK_STREAM } from "#agent/os/sys/libc.ts";
import { Loop, TASKS_PER_ITERATION_MAX } from "./loop.ts";
import { moreLibc } from "./shared-socket.ts";

const THREAD = new URL("../../../test/support/threads/clock-thread.ts", import.meta.url);

test("all threads share one clock, because ejections and rate limits outlive a thread", async () => {
  const before = new Loop().nowMs();
  const worker = new Worker(THREAD, { type: "module" });
  const there = await new Promise<number>((resolve, reject) => {
    worker.onmessage = ({ data }) => resolve(Number(data));
    worker.onerror = ({ message }) => reject(new Error(message));
  });
  worker.terminate();
  expect(there).toBeGreaterThanOrEqual(before);
  expect(there).toBeLessThanOrEqual(new Loop().nowMs());
});

test("a loop with many messages per event delays its polls until that lowers throughput", async () => {
  const loop = new Loop();
  const alwaysReady = openSync("/dev/random", "r");
  // Poll delays depend on the arrival rate, so time is virtual: an iteration takes 10 us, and a
  // delay its own length.
  let nowMs = performance.now();
  const [now, usleep] = [performance.now, loop.libc.usleep];
  const sleep = (micros: number): number => {
    nowMs += micros / 1_000;
    return 0;
  };
  const delays: number[] = [];
  const manyMessages = {
    onReady: () => {
      nowMs += 0.01;
      loop.messages += 39;
      if (delays.at(-1) !== loop.pollDelayMicros) delays.push(loop.pollDelayMicros);
    },
  };
  try {
    Object.assign(performance, { now: () => nowMs });
    Object.assign(loop.libc, { usleep: sleep });
    loop.watch(alwaysReady, manyMessages, "level");
    await loop.start();
    const deadline = Date.now() + 20_000;
    while (delays.length < 4 && Date.now() < deadline)
      await new Promise((resolve) => setTimeout(resolve, 5));
    // The initial delay, then 2.5 us for each of 40 arrivals per iteration. Delays slow down an
    // always-ready descriptor, so they end.
    expect(delays.slice(0, 4)).toEqual([0, 50, 100, 0]);
  } finally {
    loop.stop();
    Object.assign(performance, { now });
    Object.assign(loop.libc, { usleep });
    closeSync(alwaysReady);
  }
});

test("a sender that throws is reported once and does not block other senders", async () => {
  const loop = new Loop();
  const bugs: unknown[] = [];
  loop.onBug = (error) => bugs.push(error);
  await loop.start();
  const sent: string[] = [];
  await new Promise<void>((resolve) => {
    loop.sendSoon({ run: () => sent.push("first") });
    loop.sendSoon({
      run: () => {
        throw new Error("in its run");
      },
    });
    loop.sendSoon({ run: () => sent.push("last") });
    loop.wheel.after(5, resolve);
  });
  loop.stop();
  expect(sent).toEqual(["first", "last"]);
  expect(bugs.map(String)).toEqual(["Error: in its run"]);
});

test("an idle loop keeps iterating after its upkeep ends, so that it does not appear stalled", async () => {
  const loop = new Loop();
  let runsLeft = 3;
  let dueMs = 0;
  loop.upkeep = {
    get dueMs() {
      return dueMs;
    },
    run: () => {
      dueMs = --runsLeft > 0 ? loop.nowMs() + 200 : Number.POSITIVE_INFINITY;
    },
  };
  const { epoll_wait } = loop.libc;
  const timeoutsMs: number[] = [];
  try {
    await new Promise<void>((resolve) => {
      const record: typeof epoll_wait = (epoll, events, count, timeoutMs) => {
        if (runsLeft === 0 && timeoutMs > 0 && timeoutsMs.push(timeoutMs) === 2) resolve();
        return epoll_wait(epoll, events, count, timeoutMs);
      };
      Object.assign(loop.libc, { epoll_wait: record });
      void loop.start();
    });
  } finally {
    loop.stop();
    Object.assign(loop.libc, { epoll_wait });
  }
  // The stall detector allows 2 s between two signs of life.
  expect(Math.max(...timeoutsMs)).toBeLessThan(1_000);
});

test("an event of a closed socket with an open copy does not reach the next owner of its number", async () => {
  const F_DUPFD = 0;
  const loop = new Loop();
  const { libc, scratch } = loop;
  const pair = (): [number, number] => {
    moreLibc().socketpair(AF_UNIX, SOCK_STREAM, 0, loop.at(scratch.at));
    const [own = -1, other = -1] = scratch.arena.words.subarray(scratch.at >> 2);
    return [own, other];
  };
  const [[old, oldPeer], [next, nextPeer]] = [pair(), pair()];
  const fd = libc.fcntl(old, F_DUPFD, 900); // `old` stands for a child's copy
  loop.watch(fd, { onReady() {} });
  libc.close(fd);
  expect(libc.fcntl(next, F_DUPFD, fd)).toBe(fd);
  const events: number[] = [];
  loop.watch(fd, { onReady: (flags) => events.push(flags) });
  libc.close(oldPeer);
  await loop.start();
  while (events.length === 0) await new Promise(setImmediate);
  loop.stop();
  for (const one of [old, next, nextPeer, fd]) libc.close(one);
  expect(events).toEqual([EPOLLOUT]);
});

test("8,000 deferred calls run in order over several iterations, and each counts as progress", async () => {
  const loop = new Loop();
  const order: number[] = [];
  const perIteration: number[] = [];
  let progress = 0;
  const { promise, resolve } = Promise.withResolvers<void>();
  loop.onProgress = () => progress++;
  const nowMs = loop.nowMs();
  loop.preciseMs = () => nowMs; // no slice ends by time
  loop.onIterationEnd = () => {
    perIteration.push(progress);
    progress = 0;
    if (order.length < 8_000) return;
    loop.preciseMs = Loop.prototype.preciseMs;
    resolve();
  };
  for (let i = 0; i < 8_000; i++) loop.again({ onReady: () => order.push(i) });
  await loop.start();
  await promise;
  loop.stop();
  expect(Math.max(...perIteration)).toBe(TASKS_PER_ITERATION_MAX);
  expect(order).toEqual(order.map((_, i) => i));
});
