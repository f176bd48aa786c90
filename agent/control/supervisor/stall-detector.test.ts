import { expect, test } from "bun:test";
import { StallDetector } from "./stall-detector.ts";

/** The number of looks until a thread whose loop stands still counts as stalled, or undefined. */
function pollsUntilStalled(ranMsPerPoll: number, isRunnable: boolean): number | undefined {
  const beat = new SharedArrayBuffer(4);
  new Int32Array(beat)[0] = 1;
  const detector = new StallDetector(beat);
  for (let polls = 1; polls <= 20; polls++)
    if (detector.hasStalled(1, () => ({ ranMs: 9_000 + polls * ranMsPerPoll, isRunnable })))
      return polls;
  return undefined;
}

test("a blocked or spinning thread has stalled after four looks", () => {
  expect(pollsUntilStalled(0, false)).toBe(4);
  expect(pollsUntilStalled(500, true)).toBe(4);
});

test("a thread that waits for a core has not stalled until it has used 300 ms without a turn", () => {
  expect(pollsUntilStalled(10, true)).toBeUndefined();
  expect(pollsUntilStalled(50, true)).toBe(7);
});

test("a starved thread that turns and falls asleep during the look has not stalled", () => {
  const beat = new Int32Array(new SharedArrayBuffer(4)).fill(1);
  const detector = new StallDetector(beat.buffer);
  expect(detector.hasStalled(4, () => ({ ranMs: 0, isRunnable: true }))).toBe(false);
  const afterIteration = () => {
    Atomics.add(beat, 0, 1);
    return { ranMs: 0, isRunnable: false };
  };
  expect(detector.hasStalled(1, afterIteration)).toBe(false);
});
