// Tests that the list of revoked sessions stays bounded, and never revives a session.
import { expect, test } from "bun:test";
import { REVOCATIONS_MAX, RevokedSessions, USER_CHARS } from "./revoked-sessions.ts";

const NOW_MS = 1e9;
const idOf = (user: unknown, session: number) => `${user}`.padEnd(USER_CHARS, "-") + session;

test.each([
  ["one user ends no session of others", () => "mallory", false],
  ["many users ends the oldest sessions", (i: number) => i, true],
])("a flood of logouts by %s", (_, userOf, endsOldest) => {
  const list = new RevokedSessions();
  const flood = Array.from(
    { length: REVOCATIONS_MAX + 1 },
    (_, i) => [idOf(userOf(i), i), 100 + i] as const,
  );
  const all = [[idOf("ann", 0), 50] as const, ...flood];
  list.merge(all, NOW_MS);
  const copy = new RevokedSessions();
  for (
    let page = list.since(0, 7_000);
    page.added.length > 0;
    page = list.since(page.serial, 7_000)
  )
    copy.merge(page.added, NOW_MS);
  expect(list.since(0).added.length).toBeLessThan(REVOCATIONS_MAX);
  expect(all.every((entry) => copy.has(...entry))).toBe(true);
  expect([copy.has(idOf("ann", 1), 40), copy.has(idOf("ann", 2), 9_000)]).toEqual([
    endsOldest,
    false,
  ]);
});

test("expired entries become one that still covers them", () => {
  const list = new RevokedSessions();
  list.merge(
    [2, 1, 9].map((ms) => [idOf("ann", ms), ms]),
    NOW_MS,
  );
  list.expire(5);
  expect(list.since(0).added).toEqual([
    [idOf("ann", 9), 9],
    ["", 2],
  ]);
});

test("an entry from the future does not prevent logins until then", () => {
  const list = new RevokedSessions();
  list.merge([["", 2 * NOW_MS]], NOW_MS);
  expect(list.has(idOf("ann", 0), NOW_MS + 301_000)).toBe(false);
});
