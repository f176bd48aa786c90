// Tests the adaptive delay before each poll of a busy event loop.
import { expect, test } from "bun:test";
import { PollDelay } from "./poll-delay.ts";

const WINDOW_MS = 25;

/** Simulates a thread, window by window, under a load that depends on its poll delay. */
class Thread {
  readonly delay = new PollDelay();
  nowMs = 0;
  /** Number of windows that began with a delay, since the last reset. */
  delayedWindows = 0;
  under(
    forMs: number,
    load: (micros: number) => { perSecond: number; perIteration: number },
  ): void {
    for (const end = this.nowMs + forMs; this.nowMs < end; ) {
      if (this.delay.micros > 0) this.delayedWindows++;
      const { perSecond, perIteration } = load(this.delay.micros);
      const events = (perSecond * WINDOW_MS) / 1_000;
      this.nowMs += WINDOW_MS;
      this.delay.evaluate(this.nowMs, {
        ms: WINDOW_MS,
        events,
        messages: 0,
        iterations: events / perIteration,
      });
    }
  }
}

/** A load with the same arrival rate under a delay, and more arrivals per iteration. */
const gathered = (micros: number) => ({ perSecond: 100_000, perIteration: micros > 0 ? 40 : 3 });
/** A load whose peers run out of work under a delay. */
const starved = (micros: number) => ({
  perSecond: micros > 0 ? 70_000 : 100_000,
  perIteration: micros > 0 ? 8 : 3,
});

test("a harmless delay stays on nearly always, at a twelfth of an iteration", () => {
  const thread = new Thread();
  thread.under(25, gathered);
  expect(thread.delay.micros).toBe(50); // The initial delay.
  thread.under(25, gathered);
  expect(thread.delay.micros).toBe(33); // An iteration takes 400 us.
  thread.delayedWindows = 0;
  thread.under(60_000, gathered);
  // Of 2,400 windows, one in every two seconds runs without a delay, and the next resumes it.
  expect(thread.delayedWindows).toBeGreaterThan(2_350);
  expect(thread.delayedWindows).toBeLessThan(2_400);
});

test("a delay that lowers throughput ends within three windows, and is retried every few seconds", () => {
  const thread = new Thread();
  thread.under(125, starved);
  expect(thread.delay.micros).toBe(0);
  expect(thread.delayedWindows).toBe(2);
  thread.delayedWindows = 0;
  thread.under(60_000, starved); // Retried after 1, 2 and 4 s, and then every 4 s.
  expect(thread.delayedWindows).toBeGreaterThan(20);
  expect(thread.delayedWindows).toBeLessThan(2 * (3 + 60 / 4)); // Out of 2,400 windows.
});

test("the next comparison detects a load that no longer tolerates a delay", () => {
  const thread = new Thread();
  thread.under(10_000, gathered);
  thread.under(2_200, starved);
  expect(thread.delay.micros).toBe(0);
});

test("a period of harmless delays resets the retry backoff", () => {
  const thread = new Thread();
  thread.under(20_000, starved);
  thread.under(60_000, gathered);
  thread.under(2_200, starved);
  thread.delayedWindows = 0;
  thread.under(2_100, starved);
  expect(thread.delayedWindows).toBeGreaterThan(0); // After one or two failures the retry comes after 1 or 2 s, not 4 s.
});
