// Tests the host names generated from a join token's name pattern.
import { expect, test } from "bun:test";
import { isNamePattern, matchesPattern } from "#agent/api/session/join-token.ts";
import { namesFor } from "./group-names.ts";

const names = (pattern: string, hostname: string, known: (string | undefined)[] = []) =>
  namesFor(pattern, known, hostname, () => "a1b2c3");

test.each([
  ["web-*", "web-7", "web-7"],
  ["web-*", "web-7.c.project.internal", "web-7"],
  ["web-*", "ip-10-0-1-23.ec2.internal", "web-ip-10-0-1-23"],
  ["web-*", "vmss00000A", "web-vmss00000a"],
  ["web-*", "_odd__name_", "web-odd-name"],
  ["*.eu.example", "localhost", "localhost.eu.example"],
])(
  "pattern %s and hostname %s give the name %s, then one with a random suffix",
  (pattern, host, first) => {
    const second = first.replace(/^[^.]+/, "$&-a1b2c3");
    expect(names(pattern, host)).toEqual([first, second]);
  },
);

test("long and empty hostnames and long patterns still give valid names", () => {
  expect(names("web-*", "")).toEqual(["web-a1b2c3"]);
  expect(names("web-*", "h".repeat(200))).toEqual([
    `web-${"h".repeat(59)}`,
    `web-${"h".repeat(52)}-a1b2c3`,
  ]);
  const long = "w".repeat(60);
  expect(names(`${long}*`, "host")).toEqual([`${long}hos`, `${long}2c3`]);
});

test("a machine's previous names come first, if they match the pattern", () => {
  expect(names("web-*", "x", ["web-old", undefined, "db-1"])).toEqual([
    "web-old",
    "web-x",
    "web-x-a1b2c3",
  ]);
});

test("a pattern has one star beside fixed text, and matches whole names only", () => {
  expect(["*", "web", "**", "a-*-*", "Web-*", "-*", "web-*."].filter(isNamePattern)).toEqual([]);
  expect(["aba", "abba", "ab.ba", "xabxba"].filter((n) => matchesPattern("ab*ba", n))).toEqual([]);
  expect(matchesPattern("ab*ba", "ab-x-ba")).toBe(true);
});
