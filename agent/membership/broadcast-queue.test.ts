// Tests the order and retransmission of gossip broadcasts.
import { expect, test } from "bun:test";
import { BroadcastQueue } from "./broadcast-queue.ts";
import type { Claim } from "./claim.ts";
import { claimBytes } from "./codec.ts";

const claim = (name: string, incarnation = 0): Claim => ({
  name,
  status: "suspect",
  incarnation,
  by: "vm-0",
});
const namesOf = (claims: readonly Claim[]): string => claims.map(({ name }) => name).join();
const CAPACITY = 10_000;

test("the least transmitted claims go first, and ties go in arrival order", () => {
  const queue = new BroadcastQueue();
  for (const name of ["a", "b", "c"]) queue.add(claim(name));
  const one = claimBytes(claim("a"));
  expect(namesOf(queue.take(one, 9))).toBe("a");
  expect(namesOf(queue.take(2 * one, 9))).toBe("b,c");
  queue.add(claim("d"));
  expect(namesOf(queue.take(CAPACITY, 9))).toBe("d,a,b,c");
});

test("a claim is transmitted four times per decimal digit of the pool size, then dropped", () => {
  const queue = new BroadcastQueue();
  queue.add(claim("a"));
  queue.add(claim("b"));
  let transmissions = 0;
  while (queue.take(CAPACITY, 99).length > 0) transmissions++;
  expect([transmissions, queue.size]).toEqual([8, 0]);
});

test("a newer claim replaces an older one, a stale one is ignored, and a packet's subject is omitted", () => {
  const queue = new BroadcastQueue();
  queue.add(claim("a", 1));
  queue.add(claim("a", 0));
  expect(queue.take(CAPACITY, 9)).toEqual([claim("a", 1)]);
  queue.add(claim("a", 2));
  expect(queue.take(CAPACITY, 9)).toEqual([claim("a", 2)]);
  expect(queue.take(CAPACITY, 9, "a")).toEqual([]);
});
