// Tests reading a thread's CPU time and run state.
import { expect, test } from "bun:test";
import { cpus, uptime } from "node:os";
import { ownThreadId, spareCoreTimeMs, threadActivity, threadTimeMs } from "./thread-time.ts";

test("a thread's time grows while it works, and not while it sleeps", async () => {
  const tid = ownThreadId();
  const before = threadTimeMs(tid);
  // Uses CPU time from another kernel file. The wall clock would also count time stolen by a
  // hypervisor.
  const untilMs = threadActivity(tid).ranMs + 110;
  while (threadActivity(tid).ranMs < untilMs);
  const worked = threadTimeMs(tid) - before;
  expect(worked).toBeGreaterThan(80);
  const startMs = performance.now();
  await Bun.sleep(300);
  // The wait for a core after the sleep counts as busy time.
  expect(threadTimeMs(tid) - before - worked).toBeLessThan(performance.now() - startMs - 150);
  expect(threadTimeMs(2 ** 30)).toBe(0);
});

test("a working thread is runnable and uses CPU, and one that has ended is neither", () => {
  const tid = ownThreadId();
  const { ranMs } = threadActivity(tid);
  while (threadActivity(tid).ranMs === ranMs);
  expect(threadActivity(tid).isRunnable).toBe(true);
  expect(threadActivity(2 ** 30)).toEqual({ ranMs: 0, isRunnable: false });
});

test("the cores' spare time is their idle and nice time, with their waits for I/O", () => {
  const withoutWaitsMs = cpus().reduce((sum, { times }) => sum + times.idle + times.nice, 0);
  expect(spareCoreTimeMs()).toBeGreaterThanOrEqual(withoutWaitsMs);
  expect(spareCoreTimeMs()).toBeLessThanOrEqual(cpus().length * (uptime() + 1) * 1_000);
});
