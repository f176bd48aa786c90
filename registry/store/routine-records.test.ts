// Tests which audit records count as routine, as opposed to operators' changes.
import { expect, test } from "bun:test";
import { LOCAL_OPERATOR } from "../http/require-operator.ts";
import { isRoutine } from "./routine-records.ts";

test.each([
  [LOCAL_OPERATOR, "apply AuthorizationPolicy shop/x", false],
  [LOCAL_OPERATOR, "join host web-1", true],
  ["server/absence", "remove host web-1: away", true],
  ["rollout", "Rollout shop/next: step 2", true],
  ["rollout", "delete Rollout shop/next", false],
  ["ann", "Rollout shop/next: aborted", false],
])("%s: `%s` is routine: %p", (user, line, expected) => {
  expect(isRoutine({ user, actions: [line] })).toBe(expected);
});
