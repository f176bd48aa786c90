import { expect, test } from "bun:test";
import { Crowd } from "./fair-set.ts";

const always = (): boolean => true;
const never = (): boolean => false;

function crowdOf(max: number, held: Readonly<Record<string, number>>): Crowd<string> {
  const crowd = new Crowd<string>(max);
  for (const [caller, count] of Object.entries(held))
    for (let i = 0; i < count; i++) crowd.add(caller, `${caller}${i}`);
  return crowd;
}

test("there is room until it is full, whoever holds it", () => {
  expect(crowdOf(16, { a: 15 }).makeRoom("a", never)).toBe("room");
});

test("the oldest of the largest caller goes first, also for that caller itself", () => {
  const crowd = crowdOf(16, { b: 4, a: 12 });
  for (const caller of ["new", "a", "b"])
    expect(crowd.makeRoom(caller, always)).toEqual({ ends: "a0" });
  crowd.delete("a", "a0");
  crowd.delete("a", "a0"); // a second end counts for nothing
  expect([crowd.size, crowd.makeRoom("new", never)]).toEqual([15, "room"]);
});

test("what may not go is passed over", () => {
  const crowd = crowdOf(16, { b: 4, a: 12 });
  expect(crowd.makeRoom("new", (one) => one === "a7" || one === "b0")).toEqual({ ends: "a7" });
});

test("when nothing may go the largest is refused, and others get in up to an eighth beyond the bound", () => {
  const crowd = crowdOf(16, { a: 16 });
  expect(crowd.makeRoom("a", never)).toBe("none");
  for (const caller of ["b", "c"]) {
    expect(crowd.makeRoom(caller, never)).toBe("room");
    crowd.add(caller, caller);
  }
  expect(crowd.makeRoom("d", never)).toBe("none");
});
