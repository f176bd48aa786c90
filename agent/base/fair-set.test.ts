import { expect, test } from "bun:test";
import { FairSet } from "./fair-set.ts";

const always = (): boolean => true;
const never = (): boolean => false;

function fairSetOf(max: number, counts: Readonly<Record<string, number>>): FairSet<string> {
  const set = new FairSet<string>(max);
  for (const [caller, count] of Object.entries(counts))
    for (let i = 0; i < count; i++) set.add(caller, `${caller}${i}`);
  return set;
}

test("there is room until it is full, whoever holds it", () => {
  expect(fairSetOf(16, { a: 15 }).admit("a", never)).toBe("room");
});

test("the oldest of the largest caller goes first, also for that caller itself", () => {
  const set = fairSetOf(16, { b: 4, a: 12 });
  for (const caller of ["new", "a", "b"])
    expect(set.admit(caller, always)).toEqual({ evict: "a0" });
  set.delete("a", "a0");
  set.delete("a", "a0"); // a second end counts for nothing
  expect([set.size, set.admit("new", never)]).toEqual([15, "room"]);
});

test("what may not go is passed over", () => {
  const set = fairSetOf(16, { b: 4, a: 12 });
  expect(set.admit("new", (one) => one === "a7" || one === "b0")).toEqual({ evict: "a7" });
});

test("when nothing may go the largest is refused, and others get in up to an eighth beyond the bound", () => {
  const set = fairSetOf(16, { a: 16 });
  expect(set.admit("a", never)).toBe("none");
  for (const caller of ["b", "c"]) {
    expect(set.admit(caller, never)).toBe("room");
    set.add(caller, caller);
  }
  expect(set.admit("d", never)).toBe("none");
});
