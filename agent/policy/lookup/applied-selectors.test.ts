import { expect, test } from "bun:test";
import { type OwnerRule, possibleSuccessors } from "./applied-selectors.ts";

const user = (workload: string, uid: number): OwnerRule => ({ key: `uid ${uid}`, workload, uid });
const unit = (workload: string, path: string, ...ids: number[]): OwnerRule => ({
  key: path,
  workload,
  cgroupIds: new Set(ids),
});
const HOST = undefined;
const OLD_USER = user("old", 1);
const OLD_UNIT = unit("old", "apps/old", 11);

test.each<[string, OwnerRule[][], OwnerRule[], (string | undefined)[]]>([
  ["no rule is left", [[OLD_USER]], [], [HOST]],
  ["another user has a rule", [[OLD_USER, user("b", 2)]], [user("b", 2)], [HOST]],
  ["an earlier rule did not match", [[unit("b", "b", 9), OLD_USER]], [unit("b", "b", 9)], [HOST]],
  ["another unit has a rule", [[OLD_UNIT, unit("b", "b", 9)]], [unit("b", "b", 9)], [HOST]],
  ["the workload was renamed", [[OLD_USER]], [user("b", 2), user("new", 1)], ["new"]],
  ["a user's rule may match", [[OLD_UNIT, user("b", 2)]], [user("b", 2)], ["b", HOST]],
  [
    "its slice has a rule, and the unit has stopped",
    [[OLD_UNIT, unit("b", "apps", 10, 11)]],
    [unit("b", "apps", 10)],
    ["b", HOST],
  ],
  ["a new cgroup has a rule", [[OLD_UNIT]], [unit("b", "apps", 10)], ["b", HOST]],
  [
    "the selector had just changed",
    [[user("old", 3)], [OLD_USER]],
    [user("new", 1)],
    [HOST, "new"],
  ],
  ["its rule is unknown", [[]], [user("b", 2)], ["b", HOST]],
])("the successors of a deleted workload's closed socket, if %s", (_, before, now, expected) => {
  expect([...possibleSuccessors(now, before, "old")]).toEqual(expected);
});
