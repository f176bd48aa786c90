// Tests detection of missed heartbeats from neighbours.
import { expect, test } from "bun:test";
import { GRACE_MS, HEARTBEAT_MS, type HeartbeatPlan, Heartbeats } from "./heartbeats.ts";

const token = (byte: number): Uint8Array => new Uint8Array(16).fill(byte);
const PLAN: HeartbeatPlan = {
  sent: [{ address: "10.0.0.2", port: 40_000, token: token(9) }],
  awaited: [
    { name: "a", token: token(1) },
    { name: "b", token: token(2) },
  ],
};
const [A, B] = [1, 2];

function world() {
  const events: string[] = [];
  const time = { nowMs: 0, wallMs: 1e12 };
  let received = 0;
  const heartbeats = new Heartbeats({
    clock: { nowMs: () => time.nowMs, wallMs: () => time.wallMs + time.nowMs },
    net: { setPlan: () => undefined, exchange: () => received },
    onReceived: (name) => events.push(`${name} heard`),
    onMissed: (name) => events.push(`${name} missed`),
    onClockSet: () => events.push("clock set"),
  });
  /** Runs the check at its due time plus `lateMs`. Returns the events that it reports. */
  const tick = (bits: number, lateMs = 0): string[] => {
    time.nowMs = heartbeats.dueMs + lateMs;
    received = bits;
    heartbeats.run();
    return events.splice(0);
  };
  heartbeats.update(PLAN);
  return { heartbeats, time, tick };
}

test("a neighbour is reported up once, missed after a period and a recheck, and up again", () => {
  const { heartbeats, time, tick } = world();
  expect(tick(A | B)).toEqual(["a heard", "b heard"]);
  for (let i = 0; i < 3; i++) expect(tick(A | B)).toEqual([]);
  expect(heartbeats.dueMs - time.nowMs).toBe(HEARTBEAT_MS);
  expect(tick(B)).toEqual([]);
  expect(heartbeats.dueMs - time.nowMs).toBe(GRACE_MS);
  expect(tick(B)).toEqual(["a missed"]);
  expect(heartbeats.dueMs - time.nowMs).toBe(HEARTBEAT_MS);
  expect(tick(B)).toEqual([]);
  expect(tick(A | B)).toEqual(["a heard"]);
});

test("a slightly late heartbeat is not missed", () => {
  const { tick } = world();
  tick(A | B);
  expect([tick(B), tick(A), tick(A | B), tick(A | B)].flat()).toEqual([]);
});

test("a recheck for one neighbour does not mark another as missed", () => {
  const { tick } = world();
  tick(A | B);
  expect(tick(A)).toEqual([]);
  expect(tick(0)).toEqual(["b missed"]);
  expect(tick(A)).toEqual([]);
});

test("a member that was stalled itself reports no misses until it has run for a while", () => {
  const { tick } = world();
  tick(A | B);
  expect([tick(0, 500), tick(0, 500), tick(0)].flat()).toEqual([]);
  expect(tick(0)).toEqual(["a missed", "b missed"]);
});

test("a neighbour that never sent a heartbeat is not missed", () => {
  const { tick } = world();
  expect([tick(0), tick(0), tick(0), tick(0)].flat()).toEqual([]);
});

test("a step of the wall clock is reported", () => {
  const { time, tick } = world();
  tick(A | B);
  time.wallMs += 600_000;
  expect([tick(A | B), tick(A | B)]).toEqual([["clock set"], []]);
});

test("existing neighbours keep their state when others are added", () => {
  const { heartbeats, tick } = world();
  tick(A | B);
  const { dueMs } = heartbeats;
  heartbeats.update({ ...PLAN, awaited: [...PLAN.awaited, { name: "c", token: token(3) }] });
  expect(heartbeats.dueMs).toBe(dueMs);
  expect(tick(A | B | 4)).toEqual(["c heard"]);
  heartbeats.update({ sent: [], awaited: [] });
  expect(heartbeats.dueMs).toBe(Number.POSITIVE_INFINITY);
});
