// Tests how a dynamic quota is divided among callers.
import { expect, test } from "bun:test";
import { DynamicQuota } from "./dynamic-quota.ts";

/** Acquires as much as the quota allows, and returns the amount. */
function fill(quota: DynamicQuota, caller: string): number {
  let acquired = 0;
  for (; quota.hasCapacityFor(caller); acquired++) quota.take(caller, 1);
  return acquired;
}

test("a single caller gets half the quota, and each new caller still gets a share", () => {
  const quota = new DynamicQuota(1_000);
  expect(fill(quota, "a")).toBe(501);
  expect(fill(quota, "b")).toBe(250);
  for (const caller of "cdefg") expect(fill(quota, caller)).toBeGreaterThan(7);
  expect(quota.used).toBeLessThan(1_000);
});

test("released quota is free again and leaves no counter", () => {
  const quota = new DynamicQuota(10);
  const acquired = fill(quota, "a");
  quota.take("a", -acquired);
  expect([quota.used, quota.callers, fill(quota, "b")]).toEqual([0, 0, acquired]);
});

test("a small quota can be used completely", () => {
  const quota = new DynamicQuota(2);
  expect([fill(quota, "a"), fill(quota, "b")]).toEqual([2, 0]);
});

test("a group with any number of clients leaves capacity for other groups", () => {
  const quota = new DynamicQuota(4_096);
  const fill = (group: string): number => {
    let count = 0;
    while (quota.hasCapacityFor(`${group} ${count}`, group))
      quota.take(`${group} ${count++}`, 1, group);
    return count;
  };
  expect([fill("shop"), fill("bank")]).toEqual([3_641, 405]);
  quota.take("shop 0", -1, "shop");
  expect(quota.hasCapacityFor("shop 0", "shop")).toBe(false);
  expect(quota.hasCapacityFor("mail 0", "mail")).toBe(true);
});
