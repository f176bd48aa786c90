import { expect, test } from "bun:test";
import { Pulse } from "./stall-detector.ts";

/** The number of looks until a thread whose loop stands still counts as stalled, or undefined. */
function looksUntilStalled(ranMsPerLook: number, isRunnable: boolean): number | undefined {
  const beat = new SharedArrayBuffer(4);
  new Int32Array(beat)[0] = 1;
  const pulse = new Pulse(beat);
  for (let looks = 1; looks <= 20; looks++)
    if (pulse.hasStalled(1, () => ({ ranMs: 9_000 + looks * ranMsPerLook, isRunnable })))
      return looks;
  return undefined;
}

test("a blocked or spinning thread has stalled after four looks", () => {
  expect(looksUntilStalled(0, false)).toBe(4);
  expect(looksUntilStalled(500, true)).toBe(4);
});

test("a thread that waits for a core has not stalled until it has used 300 ms without a turn", () => {
  expect(looksUntilStalled(10, true)).toBeUndefined();
  expect(looksUntilStalled(50, true)).toBe(7);
});

test("a starved thread that turns and falls asleep during the look has not stalled", () => {
  const beat = new Int32Array(new SharedArrayBuffer(4)).fill(1);
  const pulse = new Pulse(beat.buffer);
  expect(pulse.hasStalled(4, () => ({ ranMs: 0, isRunnable: true }))).toBe(false);
  const afterTurn = () => {
    Atomics.add(beat, 0, 1);
    return { ranMs: 0, isRunnable: false };
  };
  expect(pulse.hasStalled(1, afterTurn)).toBe(false);
});
