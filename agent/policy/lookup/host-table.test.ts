import { expect, test } from "bun:test";
import { wildcardMatches } from "../match/hosts.ts";
import { HostTable } from "./host-table.ts";

const tableOf = (...hosts: readonly string[]): HostTable<string> => {
  const table = new HostTable<string>();
  for (const host of hosts) table.set(host, host);
  return table;
};
const itself = (host: string): string => host;

test("a name comes before wildcards, and the longest of these holds", () => {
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

test("`*` stands for one character at least", () => {
  expect(tableOf("*.x.org").find(".x.org", itself)).toBeUndefined();
  expect(tableOf("*-dev.org").find("-dev.org", itself)).toBeUndefined();
  for (const host of [".x.org", "x.org"]) expect(wildcardMatches("*.x.org", host)).toBe(false);
  expect(wildcardMatches("*-dev.org", "-dev.org")).toBe(false);
  expect(wildcardMatches("*-dev.org", "a-dev.org")).toBe(true);
  expect(wildcardMatches("a-dev.org", "a-dev.org")).toBe(false);
});

test("what `take` refuses leaves the next its turn", () => {
  const table = tableOf("a.x.org", "*.x.org", "*.org");
  expect(table.find("a.x.org", (host) => (host.length < 6 ? host : undefined))).toBe("*.org");
});

test("a very long name costs as many lookups as the longest wildcard has characters", () => {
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
