// Tests host name lookup with wildcards.
import { expect, test } from "bun:test";
import { wildcardMatches } from "#agent/policy/match/hosts.ts";
import { HostTable } from "./host-table.ts";

const tableOf = (...hosts: readonly string[]): HostTable<string> => {
  const table = new HostTable<string>();
  for (const host of hosts) table.set(host, host);
  return table;
};
const itself = (host: string): string => host;

test("an exact name wins over wildcards, and the longest wildcard wins over shorter ones", () => {
  const table = tableOf("*", "*.x.org", "*-dev.x.org", "*a-dev.x.org", "b-dev.x.org", "*org");
  for (const [name, found] of [
    ["b-dev.x.org", "b-dev.x.org"],
    ["c-dev.x.org", "*-dev.x.org"],
    ["aa-dev.x.org", "*a-dev.x.org"],
    ["a-dev.x.org", "*-dev.x.org"],
    ["-dev.x.org", "*.x.org"],
    ["c.d-dev.x.org", "*-dev.x.org"],
    ["c.x.org", "*.x.org"],
    ["x.org", "*org"],
    ["org", "*"],
    ["y.com", "*"],
  ] as const)
    expect([name, table.find(name, itself)]).toEqual([name, found]);
});

test("`*` matches at least one character", () => {
  expect(tableOf("*.x.org").find(".x.org", itself)).toBeUndefined();
  expect(tableOf("*-dev.org").find("-dev.org", itself)).toBeUndefined();
  for (const host of [".x.org", "x.org"]) expect(wildcardMatches("*.x.org", host)).toBe(false);
  expect(wildcardMatches("*-dev.org", "-dev.org")).toBe(false);
  expect(wildcardMatches("*-dev.org", "a-dev.org")).toBe(true);
  expect(wildcardMatches("a-dev.org", "a-dev.org")).toBe(false);
});

test("a match that `take` rejects falls through to the next", () => {
  const table = tableOf("a.x.org", "*.x.org", "*.org");
  expect(table.find("a.x.org", (host) => (host.length < 6 ? host : undefined))).toBe("*.org");
});

test("the number of lookups is bounded by the longest wildcard, not by the name", () => {
  const table = tableOf("*-dev.org");
  let lookups = 0;
  const get = Map.prototype.get;
  Map.prototype.get = function (key) {
    lookups++;
    return get.call(this, key);
  };
  try {
    table.find("a.".repeat(50_000), itself);
  } finally {
    Map.prototype.get = get;
  }
  expect(lookups).toBeLessThan(12);
});
