// Tests timers with slack, which share wake-ups.
import { expect, test } from "bun:test";
import { systemTimers } from "./clock.ts";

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
