import { expect, test } from "bun:test";
import { PollDelay } from "./poll-delay.ts";

const WINDOW_MS = 25;

/** A thread under a load that is told how long it naps, window after window. */
class Thread {
  readonly delay = new PollDelay();
  nowMs = 0;
  /** Windows that began with naps, of all since it was last set to 0. */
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
        ...{ ms: WINDOW_MS, events, messages: 0, iterations: events / perIteration },
      });
    }
  }
}

/** As many arrive as without, and more of them a turn. */
const gathered = (micros: number) => ({ perSecond: 100_000, perIteration: micros > 0 ? 40 : 3 });
/** The others run out of work. */
const starved = (micros: number) => ({
  ...{ perSecond: micros > 0 ? 70_000 : 100_000, perIteration: micros > 0 ? 8 : 3 },
});

test("where naps cost nothing the thread naps nearly always, a twelfth of a turn", () => {
  const thread = new Thread();
  thread.under(25, gathered);
  expect(thread.delay.micros).toBe(50); // the first
  thread.under(25, gathered);
  expect(thread.delay.micros).toBe(33); // 400 us from turn to turn
  thread.delayedWindows = 0;
  thread.under(60_000, gathered);
  // Of 2,400 windows one in two seconds goes without, and the next begins with them again.
  expect(thread.delayedWindows).toBeGreaterThan(2_350);
  expect(thread.delayedWindows).toBeLessThan(2_400);
});

test("where fewer arrive with naps than without they end within three windows, and are tried again every few seconds", () => {
  const thread = new Thread();
  thread.under(125, starved);
  expect(thread.delay.micros).toBe(0);
  expect(thread.delayedWindows).toBe(2);
  thread.delayedWindows = 0;
  thread.under(60_000, starved); // tried after 1, 2 and 4 s, and then every 4 s
  expect(thread.delayedWindows).toBeGreaterThan(20);
  expect(thread.delayedWindows).toBeLessThan(2 * (3 + 60 / 4)); // of 2,400 windows
});

test("a load that no longer bears naps is noticed by the next comparison", () => {
  const thread = new Thread();
  thread.under(10_000, gathered);
  thread.under(2_200, starved);
  expect(thread.delay.micros).toBe(0);
});

test("naps that went well make earlier harm a matter of the past", () => {
  const thread = new Thread();
  thread.under(20_000, starved);
  thread.under(60_000, gathered);
  thread.under(2_200, starved);
  thread.delayedWindows = 0;
  thread.under(2_100, starved);
  expect(thread.delayedWindows).toBeGreaterThan(0); // it harmed once or twice: after 1 or 2 s, not after 4
});
