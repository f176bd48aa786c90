// Tests SWIM dissemination: claim precedence, retransmission and suspicion timeouts.
import { expect, test } from "bun:test";
import { BroadcastQueue } from "#agent/membership/broadcast-queue.ts";
import { type Claim, overrides, type Status } from "#agent/membership/claim.ts";
import { claimBytes } from "#agent/membership/codec.ts";
import { Suspicion } from "#agent/membership/suspicion.ts";

const claim = (name: string, status: Status, incarnation = 0): Claim => ({
  name,
  status,
  incarnation,
  by: "vm-0",
});

test("only a higher incarnation refutes a suspicion", () => {
  const suspect = claim("a", "suspect", 3);
  expect(overrides(claim("a", "alive", 3), suspect)).toBe(false);
  expect(overrides(claim("a", "alive", 4), suspect)).toBe(true);
  expect(overrides(claim("a", "dead", 3), suspect)).toBe(true);
  expect(overrides(suspect, claim("a", "dead", 3))).toBe(false);
  expect(overrides(claim("a", "dead", 2), suspect)).toBe(false);
  expect(overrides(suspect, suspect)).toBe(false);
  expect(overrides(claim("a", "alive", 0), undefined)).toBe(true);
});

test("claims are retransmitted a bounded number of times, least transmitted first, within the byte limit", () => {
  const queue = new BroadcastQueue();
  queue.add(claim("a", "suspect"));
  expect(queue.take(1_000, 9)).toHaveLength(1);
  queue.add(claim("b", "suspect"));
  const capacity = claimBytes(claim("b", "suspect"));
  expect(queue.take(capacity, 9).map(({ name }) => name)).toEqual(["b"]);
  let transmissions = 2;
  while (queue.size > 0) transmissions += queue.take(1_000, 9).length;
  expect(transmissions).toBe(8);
  expect(queue.take(1_000, 9)).toEqual([]);
});

test("only a newer claim replaces a queued one, and a packet's subject is omitted", () => {
  const queue = new BroadcastQueue();
  queue.add(claim("a", "dead", 2));
  queue.add(claim("a", "alive", 1));
  expect(queue.take(1_000, 9)[0]).toMatchObject({ status: "dead", incarnation: 2 });
  queue.add(claim("a", "alive", 3));
  expect(queue.take(1_000, 9, "a")).toEqual([]);
  expect(queue.take(1_000, 9)[0]).toMatchObject({ status: "alive", incarnation: 3 });
});

test("each independent confirmation shortens a suspicion down to the minimum, and a repeated one does not", () => {
  const suspicion = new Suspicion({ minMs: 1_000, wanted: 3 }, "a", 500);
  expect(suspicion.dueMs).toBe(4_500);
  expect(suspicion.confirm("a")).toBe(false);
  expect(suspicion.confirm("b")).toBe(true);
  expect(suspicion.dueMs).toBeCloseTo(3_000);
  suspicion.confirm("c");
  suspicion.confirm("d");
  expect(suspicion.dueMs).toBe(1_500);
  expect(suspicion.confirm("e")).toBe(false);
});

test("a suspicion that needs no confirmations uses the minimum timeout", () => {
  expect(new Suspicion({ minMs: 1_000, wanted: 0 }, "a", 0).dueMs).toBe(1_000);
});
