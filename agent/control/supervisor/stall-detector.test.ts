// Tests detection of stalled data threads.
import { expect, test } from "bun:test";
import { StallDetector } from "./stall-detector.ts";

/**
 * Returns the number of polls until a thread whose loop does not advance counts as stalled, or
 * undefined.
 */
function pollsUntilStalled(ranMsPerPoll: number, isRunnable: boolean): number | undefined {
  const beat = new SharedArrayBuffer(4);
  new Int32Array(beat)[0] = 1;
  const detector = new StallDetector(beat);
  for (let polls = 1; polls <= 20; polls++)
    if (detector.hasStalled(1, () => ({ ranMs: 9_000 + polls * ranMsPerPoll, isRunnable })))
      return polls;
  return undefined;
}

test("a blocked or spinning thread counts as stalled after four polls", () => {
  expect(pollsUntilStalled(0, false)).toBe(4);
  expect(pollsUntilStalled(500, true)).toBe(4);
});

test("a thread that waits for a core counts as stalled only after 1 s of CPU without progress", () => {
  expect(pollsUntilStalled(10, true)).toBeUndefined();
  expect(pollsUntilStalled(100, true)).toBe(11);
});

test("a starved thread that is asleep at one poll does not count as stalled", () => {
  const detector = new StallDetector(new Int32Array(new SharedArrayBuffer(4)).fill(1).buffer);
  for (let poll = 1; poll <= 20; poll++)
    expect(detector.hasStalled(1, () => ({ ranMs: 0, isRunnable: poll !== 10 }))).toBe(false);
});

test("a starved thread that advances and sleeps during the poll does not count as stalled", () => {
  const beat = new Int32Array(new SharedArrayBuffer(4)).fill(1);
  const detector = new StallDetector(beat.buffer);
  expect(detector.hasStalled(4, () => ({ ranMs: 0, isRunnable: true }))).toBe(false);
  const afterIteration = () => {
    Atomics.add(beat, 0, 1);
    return { ranMs: 0, isRunnable: false };
  };
  expect(detector.hasStalled(2, afterIteration)).toBe(false);
});
