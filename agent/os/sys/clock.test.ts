// Tests timers with slack, which share wake-ups.
import { expect, test } from "bun:test";
import { alignedDelayMs, systemTimers } from "./clock.ts";

/** Far enough apart for a busy machine. */
const [SOON_MS, LATER_MS] = [1_000, 1_100];
const LONG_MS = 60_000;

test("a task with slack runs with the next due task, or alone at its latest time", async () => {
  const timers = systemTimers();
  const ran: string[] = [];
  timers.after(SOON_MS, () => void ran.push("shared"), LONG_MS);
  timers.after(0, () => void ran.push("too early"));
  timers.after(LONG_MS, () => void ran.push("never"), 1).cancel();
  await new Promise<void>((resolve) => {
    timers.after(LATER_MS, () => {
      ran.push("due");
      setTimeout(resolve, 0);
    });
  });
  expect(ran).toEqual(["too early", "due", "shared"]);
  await new Promise<void>((resolve) => void timers.after(1, resolve, 1));
});

test("a cancelled task with slack does not run, even if cancelled in the same wake-up", async () => {
  const timers = systemTimers();
  const ran: string[] = [];
  timers.after(0, () => void ran.push("cancelled"), LONG_MS).cancel();
  timers.after(0, () => second.cancel(), LONG_MS);
  const second = timers.after(0, () => void ran.push("second"), LONG_MS);
  await new Promise<void>((resolve) => {
    timers.after(20, () => void setTimeout(resolve, 0));
  });
  expect(ran).toEqual([]);
});

test.each([
  [500, 500],
  [1_000, 1_000],
  [5_000, 1_000],
])("a task of every %d ms moves to multiples of %d ms, and stays there", (everyMs, gridMs) => {
  for (const startMs of [0, 1.5, 199, 230, 640, 999]) {
    const runs = [startMs];
    for (let round = 0; round < 10; round++) {
      const nowMs = (runs.at(-1) as number) + 0.25;
      const delayMs = alignedDelayMs(nowMs, everyMs - 200, 200);
      expect(delayMs).toBeWithin(everyMs - 200, everyMs + 4);
      runs.push(nowMs + delayMs);
    }
    const [before = 0, last = 0] = runs.slice(-2).map(Math.floor);
    expect([last % gridMs, last - before]).toEqual([0, everyMs]);
  }
});

test.each([0, 1_000])(
  "a task beyond setTimeout's range waits, with %d ms of slack",
  async (slackMs) => {
    const timers = systemTimers();
    let hasRun = false;
    const timer = timers.after(2 ** 31, () => (hasRun = true), slackMs);
    await new Promise<void>((resolve) => void timers.after(20, resolve));
    timer.cancel();
    expect(hasRun).toBe(false);
  },
);
