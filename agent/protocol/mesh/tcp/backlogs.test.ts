// Tests the per-host and total limits on buffered relay bytes.
import { expect, test } from "bun:test";
import { Backlogs, PAUSING_BYTES_MAX, STALLED_BYTES_MAX } from "./backlogs.ts";

const STEP = 1 << 16;
/** Capacity of the socket buffers of two hosts. */
const LINK_BYTES = 10 << 20;

function fill(backlogs: Backlogs, host: string, isPausing: boolean): number {
  let bytes = 0;
  for (; backlogs.hasRoom(host, isPausing); bytes += STEP) backlogs.add(host, STEP);
  return bytes;
}

test.each([false, true])(
  "a host that buffers all it can (pausing: %p) leaves capacity for others",
  (isPausing) => {
    const backlogs = new Backlogs();
    const used = fill(backlogs, "hostile", isPausing);
    expect(fill(backlogs, "stalled", false)).toBeGreaterThan(LINK_BYTES);
    backlogs.add("hostile", -used);
    expect(backlogs.hasRoom("stalled", false)).toBe(true);
    fill(backlogs, "hostile", isPausing);
    expect(fill(backlogs, "moving", true)).toBeGreaterThan(3 * LINK_BYTES);
  },
);

test.each([
  [false, STALLED_BYTES_MAX],
  [true, PAUSING_BYTES_MAX],
])("many hosts together (pausing: %p) stay within the limit", (isPausing, max) => {
  const backlogs = new Backlogs();
  for (let host = 0; host < 100; host++) fill(backlogs, `${host}`, isPausing);
  expect(backlogs.bytes).toBeLessThanOrEqual(max);
});
