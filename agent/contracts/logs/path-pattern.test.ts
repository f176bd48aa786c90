import { expect, test } from "bun:test";
import { hashPathPattern, pathPatternOf } from "./path-pattern.ts";

const PATHS = [
  "/",
  "/a",
  "/a/",
  "/a/7",
  "/a/81",
  "/a/f3e19",
  "/a/7/b",
  "/a/b/7",
  "/v1/a",
  "/v2/a",
  "/ab",
];
const hash = (path: string) => hashPathPattern(0, Buffer.from(` ${path}?9`), 1, 1 + path.length);

test("ids become a star, and versions do not", () => {
  expect(pathPatternOf("/v1/oauth2/orders/7/f3e19/x")).toBe("/v1/oauth2/orders/*/*/x");
});

test("two paths have the same hash if they have the same pattern, apart from a last slash", () => {
  const pattern = (path: string) => pathPatternOf(path).replace(/(?<=.)\/$/, "");
  for (const a of PATHS)
    for (const b of PATHS)
      expect([a, b, hash(a) === hash(b)]).toEqual([a, b, pattern(a) === pattern(b)]);
});
