// Tests when a busy thread coalesces wake-ups (SCHED_BATCH) and delays its polls.
import { expect, test } from "bun:test";
import { WakeupCoalescer } from "./wakeup-coalescing.ts";

/** Simulates a thread that is woken at a given rate for a given time. */
class Thread {
  readonly switches: boolean[] = [];
  isRefused = false;
  isUncounted = false;
  waitMs = 0.03;
  nowMs = 1_000;
  #waits = { ms: 0, times: 0 };
  readonly gathering = new WakeupCoalescer({
    setBatch: (isWanted) => {
      this.switches.push(isWanted);
      return !this.isRefused;
    },
    waits: () => (this.isUncounted ? undefined : this.#waits),
  });
  woken(perSecond: number, forMs: number, events = 1, messages = 0): void {
    for (const end = this.nowMs + forMs; this.nowMs < end; this.nowMs += 1_000 / perSecond) {
      this.#waits = { ms: this.#waits.ms + this.waitMs, times: this.#waits.times + 1 };
      this.gathering.noteWake(this.nowMs, events, messages);
    }
  }
  /** Simulates a CPU-bound process on the same core. A coalescing thread must wait for it. */
  beside(forMs: number): void {
    for (const end = this.nowMs + forMs; this.nowMs < end; ) {
      this.waitMs = this.gathering.isBatching ? 1.3 : 0.05;
      this.woken(this.gathering.isBatching ? 700 : 8_000, 0.1); // One wake-up.
    }
    this.waitMs = 0.03;
  }
}

test("a thread with a low wake-up rate does not coalesce", () => {
  const thread = new Thread();
  thread.woken(2_000, 5_000);
  expect(thread.switches).toEqual([]);
});

test("a thread with a high wake-up rate coalesces until the rate drops", () => {
  const thread = new Thread();
  thread.woken(8_000, 2_000);
  expect(thread.switches).toEqual([true]);
  thread.woken(2_500, 1_000); // Coalescing lowers the rate.
  expect(thread.switches).toEqual([true]);
  thread.woken(1_000, 1_000);
  expect(thread.switches).toEqual([true, false]);
});

test("coalescing resumes at once when load returns", () => {
  const thread = new Thread();
  for (let i = 0; i < 5; i++) {
    thread.woken(8_000, 500);
    thread.woken(100, 500);
  }
  expect(thread.switches).toEqual([
    true,
    false,
    true,
    false,
    true,
    false,
    true,
    false,
    true,
    false,
  ]);
});

test("coalescing stops at once beside a CPU-bound process, and is retried with backoff", () => {
  const thread = new Thread();
  thread.beside(60);
  expect(thread.switches).toEqual([true, false]);
  thread.beside(65_000); // Retries at 0, 1, 3, 7, 15, 31 and 63 s.
  expect(thread.switches.length).toBe(14);
  thread.beside(3_600_000);
  expect(thread.switches.length).toBeLessThan(40);
  expect(thread.gathering.isBatching).toBeFalse();
});

test("a period of harmless coalescing resets the retry backoff", () => {
  const thread = new Thread();
  thread.beside(35_000);
  thread.woken(8_000, 60_000); // The CPU-bound process has ended.
  expect(thread.gathering.isBatching).toBeTrue();
  thread.beside(5_000);
  const before = thread.switches.length;
  thread.beside(8_000);
  expect(thread.switches.length).toBe(before + 2);
});

test("coalescing is not retried if the kernel refuses it", () => {
  const thread = new Thread();
  thread.isRefused = true;
  thread.woken(8_000, 5_000);
  expect(thread.switches).toEqual([true]);
});

test("coalescing stays off without wait statistics, which are needed to detect harm", () => {
  const thread = new Thread();
  thread.isUncounted = true;
  thread.woken(8_000, 5_000);
  expect(thread.switches).toEqual([]);
});

test("many arrivals per iteration enable the poll delay, until they are few or rare", () => {
  const thread = new Thread();
  thread.woken(3_900, 1_000, 2);
  expect(thread.gathering.pollDelayMicros).toBe(0); // Few arrivals per iteration.
  thread.woken(1_000, 1_000, 8);
  expect(thread.gathering.pollDelayMicros).toBe(0); // Rare wake-ups.
  thread.woken(2_000, 1_000, 6);
  expect(thread.gathering.pollDelayMicros).toBeGreaterThan(0);
  thread.woken(1_500, 1_000, 4);
  expect(thread.gathering.pollDelayMicros).toBeGreaterThan(0);
  thread.woken(3_900, 1_000, 2);
  expect(thread.gathering.pollDelayMicros).toBe(0);
  thread.woken(2_000, 100, 6);
  thread.woken(800, 1_000, 6);
  expect(thread.gathering.pollDelayMicros).toBe(0);
  expect(thread.switches).toEqual([]);
});

test("the poll delay is a twelfth of an iteration for events, a quarter of the work for messages, and at most 200 us", () => {
  const thread = new Thread();
  const delayAt = (perSecond: number, events: number, messages: number): number => {
    thread.woken(perSecond, 100, events, messages);
    return thread.gathering.pollDelayMicros;
  };
  const iterationsPerSecond = [5_000, 2_500, 1_000, 200];
  expect(iterationsPerSecond.map((iterations) => delayAt(iterations, 60, 0))).toEqual([
    20, 33, 83, 200,
  ]);
  expect([5, 19, 39, 79, 999].map((messages) => delayAt(2_000, 1, messages))).toEqual([
    ...[15, 50, 100, 200, 200],
  ]);
});
