// Tests path templates with {*} and {**}.
import { expect, test } from "bun:test";
import { isPathTemplate } from "#agent/api/schema/policy-values.ts";
import { comparedPath, foldedForms, matchesPath } from "./patterns.ts";

const matched = (template: string, ...paths: string[]): string[] => {
  expect(isPathTemplate(template)).toBe(true);
  return paths.filter((path) => matchesPath(template, path));
};

test("{*} matches one whole segment", () => {
  expect(matched("/foo/{*}", "/foo/bar", "/foo/", "/foo", "/foo/bar/baz", "/foo/bar/")).toEqual([
    "/foo/bar",
  ]);
  expect(matched("/{*}/b/{*}/", "/a/b/c/", "/a/b/c", "//b/c/")).toEqual(["/a/b/c/"]);
});

test("{**} matches any text or none, but requires the slash before it", () => {
  const paths = ["/a/", "/a/b", "/a/b/c.txt", "/a", "/ab"];
  expect(matched("/a/{**}", ...paths)).toEqual(["/a/", "/a/b", "/a/b/c.txt"]);
  expect(matched("/a/{**}/", "/a//", "/a/b/", "/a/b", "/a/")).toEqual(["/a//", "/a/b/"]);
  expect(matched("/a/{*}/{**}/z", "/a/b//z", "/a/b/c/d/z", "/a/b/z", "/a//c/z")).toEqual([
    "/a/b//z",
    "/a/b/c/d/z",
  ]);
});

test("invalid path templates are not recognised as templates", () => {
  for (const text of ["/{id}", "/{*}.txt", "/{**}/{*}", "/{**}/a/{**}", "/a*/{*}", "a/{*}", "/{}"])
    expect([text, isPathTemplate(text)]).toEqual([text, false]);
  expect(isPathTemplate("/a b/{*}")).toBe(false);
});

test("a path is compared with upper-case triplets, and with excluded characters encoded", () => {
  expect(comparedPath("/a%2f|/{*}")).toBe("/a%2F%7C/{*}");
});

test("only a path below the root loses its trailing slash", () => {
  expect(["/", "/A/"].map(foldedForms)).toEqual([["/"], ["/a/", "/a"]]);
});
