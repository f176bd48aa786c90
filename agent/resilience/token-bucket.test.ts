// Tests the token bucket in shared memory.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { SharedSlots } from "#agent/base/slots.ts";
import { rateOf, returnToken, takeToken } from "./token-bucket.ts";

const fresh = (): SharedSlots => new SharedSlots(new ArrayBuffer(8));

test("a new bucket is full, grants its burst at once, and reports the wait for the next token", () => {
  const slots = fresh();
  const rate = rateOf(10, 1_000, 3);
  expect([0, 1, 2].map(() => takeToken(slots, 0, rate, 5_000))).toEqual([0, 0, 0]);
  expect(takeToken(slots, 0, rate, 5_000)).toBe(100);
  expect(takeToken(slots, 0, rate, 5_099)).toBe(1);
  expect(takeToken(slots, 0, rate, 5_100)).toBe(0);
  expect(takeToken(slots, 0, rate, 5_100)).toBe(100);
});

test("a returned token can be used again", () => {
  const slots = fresh();
  const rate = rateOf(1, 60_000, 1);
  expect(takeToken(slots, 0, rate, 0)).toBe(0);
  returnToken(slots, 0, rate);
  expect(takeToken(slots, 0, rate, 0)).toBe(0);
  expect(takeToken(slots, 0, rate, 0)).toBe(60_000);
});

/**
 * The bucket grants at most `burst` plus the rate over the whole span, and not much less under
 * constant demand.
 */
test("at any rate, the tokens granted over time match that rate", () => {
  fc.assert(
    fc.property(
      fc.integer({ min: 1, max: 100_000 }),
      fc.integer({ min: 1, max: 3_600_000 }),
      fc.oneof(fc.integer({ min: 1, max: 500 }), fc.integer({ min: 1, max: 1_000_000 })),
      fc.integer({ min: -(2 ** 31), max: 2 ** 33 }),
      (requests, perMs, burst, startMs) => {
        const slots = fresh();
        const rate = rateOf(requests, perMs, burst);
        expect(rate.capacity).toBeLessThanOrEqual(2 ** 30);
        // 200 attempts, each of which drains the bucket, spread over the time in which 300 tokens
        // accrue.
        const spanMs = Math.min((300 * perMs) / requests, 2 ** 30);
        let granted = 0;
        for (let i = 0; i <= 200; i++) {
          const nowMs = startMs + (spanMs * i) / 200;
          let left = 1_000;
          while (left-- > 0 && takeToken(slots, 0, rate, nowMs) === 0) granted++;
        }
        const most = burst + (spanMs * requests) / perMs;
        expect(granted).toBeLessThanOrEqual(most * 1.001 + 1);
        // No token is lost if the bucket can hold all that accrues between two attempts, in whole
        // milliseconds.
        if (burst >= 10 && burst < 500 && spanMs > 400)
          expect(granted).toBeGreaterThan((most - burst) * 0.99 - 2);
      },
    ),
    { numRuns: 200, seed: 7 },
  );
});

test("a thread whose clock was read a little earlier neither refills nor empties a bucket", () => {
  const slots = fresh();
  const rate = rateOf(1, 1_000, 1);
  expect(takeToken(slots, 0, rate, 10_000)).toBe(0);
  expect(takeToken(slots, 0, rate, 9_990)).toBe(1_000);
  expect(takeToken(slots, 0, rate, 11_000)).toBe(0);
});

test("concurrent threads are granted exactly the burst in total", async () => {
  const memory = new SharedArrayBuffer(8);
  const burst = 5_000;
  const thread = new URL("../../test/support/threads/bucket-thread.ts", import.meta.url);
  const workers = [1, 2, 3, 4].map(() => new Worker(thread));
  const granted = workers.map(
    (worker) =>
      new Promise<number>((resolve, reject) => {
        worker.onmessage = ({ data }) => resolve(Number(data));
        worker.onerror = ({ message }) => reject(new Error(message));
        worker.postMessage({ memory, burst, asks: 4_000 });
      }),
  );
  const counts = await Promise.all(granted);
  for (const worker of workers) worker.terminate();
  expect(counts.reduce((sum, n) => sum + n, 0)).toBe(burst);
});
