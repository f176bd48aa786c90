// Tests the queue that admits new connections a few at a time.
import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { ADMITTED_PER_ITERATION, Admission } from "./admission.ts";

test("queued clients are admitted in order, a few per loop iteration, skipping those that disconnected", () => {
  const clock = new VirtualClock();
  const admission = new Admission(clock);
  const admitted: number[] = [];
  const clients = Array.from({ length: 100 }, (_, n) => n);
  const isGone = (n: number): boolean => n >= 10 && n < 90;
  for (const n of clients)
    admission.add({ isGone: () => isGone(n), admit: () => admitted.push(n) });
  expect(admitted).toHaveLength(ADMITTED_PER_ITERATION);
  clock.pass(1);
  expect(admitted).toHaveLength(2 * ADMITTED_PER_ITERATION);
  clock.pass(10);
  expect(admitted).toEqual(clients.filter((n) => !isGone(n)));
});
