// Tests admission and eviction in a bounded set that is fair among callers.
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

test("one caller may use all capacity until the set is full", () => {
  expect(fairSetOf(16, { a: 15 }).admit("a", never)).toBe("admitted");
});

test("the oldest entry of the largest caller is evicted first, even for that caller", () => {
  const set = fairSetOf(16, { b: 4, a: 12 });
  for (const caller of ["new", "a", "b"])
    expect(set.admit(caller, always)).toEqual({ evict: "a0" });
  set.delete("a", "a0");
  set.delete("a", "a0"); // A second delete has no effect.
  expect([set.size, set.admit("new", never)]).toEqual([15, "admitted"]);
});

test("entries that cannot be evicted are skipped", () => {
  const set = fairSetOf(16, { b: 4, a: 12 });
  expect(set.admit("new", (one) => one === "a7" || one === "b0")).toEqual({ evict: "a7" });
});

test("with nothing to evict, the largest caller is rejected and others may exceed the bound by an eighth", () => {
  const set = fairSetOf(16, { a: 16 });
  expect(set.admit("a", never)).toBe("none");
  for (const caller of ["b", "c"]) {
    expect(set.admit(caller, never)).toBe("admitted");
    set.add(caller, caller);
  }
  expect(set.admit("d", never)).toBe("none");
});
