// Tests the sliding window of recent requests that threads share.
import { expect, test } from "bun:test";
import { SharedSlots } from "#agent/base/slots.ts";
import { recentRequests, recordRequest } from "./recent-requests.ts";

test("requests count for the length of the window, across all threads", () => {
  const memory = new SharedArrayBuffer(64);
  const threads = [new SharedSlots(memory), new SharedSlots(memory)] as const;
  const recent = { first: 1, overMs: 1_000 };
  const countAt = (ms: number): number => recentRequests(threads[0], recent, ms);
  for (let ms = 5_000; ms < 6_000; ms += 10)
    recordRequest(threads[ms % 20 === 0 ? 0 : 1], recent, ms);
  expect([5_999, 6_000, 6_750, 7_000].map(countAt)).toEqual([100, 100, 25, 0]);
  recordRequest(threads[1], recent, 9_500);
  expect([9_999, 60_000].map(countAt)).toEqual([1, 0]);
});
