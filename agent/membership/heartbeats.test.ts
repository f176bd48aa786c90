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
  /** Runs when it is due, or later. Returns what it says. */
  const tick = (bits: number, lateMs = 0): string[] => {
    time.nowMs = heartbeats.dueMs + lateMs;
    received = bits;
    heartbeats.run();
    return events.splice(0);
  };
  heartbeats.update(PLAN);
  return { heartbeats, time, tick };
}

test("a neighbour is heard once, missed after a period and a second look, and heard again", () => {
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

test("one that comes a moment late is not missed", () => {
  const { tick } = world();
  tick(A | B);
  expect([tick(B), tick(A), tick(A | B), tick(A | B)].flat()).toEqual([]);
});

test("nobody is late in the short time that another one is given", () => {
  const { tick } = world();
  tick(A | B);
  expect(tick(A)).toEqual([]);
  expect(tick(0)).toEqual(["b missed"]);
  expect(tick(A)).toEqual([]);
});

test("a member that was away itself misses nobody, until it has been awake for a while", () => {
  const { tick } = world();
  tick(A | B);
  expect([tick(0, 500), tick(0, 500), tick(0)].flat()).toEqual([]);
  expect(tick(0)).toEqual(["a missed", "b missed"]);
});

test("one of whom none ever came is not missed", () => {
  const { tick } = world();
  expect([tick(0), tick(0), tick(0), tick(0)].flat()).toEqual([]);
});

test("a wall clock that is set is told", () => {
  const { time, tick } = world();
  tick(A | B);
  time.wallMs += 600_000;
  expect([tick(A | B), tick(A | B)]).toEqual([["clock set"], []]);
});

test("neighbours that stay are not asked anew when others come", () => {
  const { heartbeats, tick } = world();
  tick(A | B);
  const { dueMs } = heartbeats;
  heartbeats.update({ ...PLAN, awaited: [...PLAN.awaited, { name: "c", token: token(3) }] });
  expect(heartbeats.dueMs).toBe(dueMs);
  expect(tick(A | B | 4)).toEqual(["c heard"]);
  heartbeats.update({ sent: [], awaited: [] });
  expect(heartbeats.dueMs).toBe(Number.POSITIVE_INFINITY);
});
