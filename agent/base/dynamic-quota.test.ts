import { expect, test } from "bun:test";
import { SharedRoom } from "./dynamic-quota.ts";

/** Takes as much as it may. */
function fill(room: SharedRoom, caller: string): number {
  let taken = 0;
  for (; room.hasMoreFor(caller); taken++) room.take(caller, 1);
  return taken;
}

test("one caller alone gets half, and each that comes anew finds room", () => {
  const room = new SharedRoom(1_000);
  expect(fill(room, "a")).toBe(501);
  expect(fill(room, "b")).toBe(250);
  for (const caller of "cdefg") expect(fill(room, caller)).toBeGreaterThan(7);
  expect(room.used).toBeLessThan(1_000);
});

test("what is given back is free again, and leaves no counter", () => {
  const room = new SharedRoom(10);
  const taken = fill(room, "a");
  room.take("a", -taken);
  expect([room.used, room.callers, fill(room, "b")]).toEqual([0, 0, taken]);
});

test("all of a small room can be used", () => {
  const room = new SharedRoom(2);
  expect([fill(room, "a"), fill(room, "b")]).toEqual([2, 0]);
});
