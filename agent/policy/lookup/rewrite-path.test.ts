// Tests regex path rewrites.
import { expect, spyOn, test } from "bun:test";
import { Matcher, RE2JS } from "re2js";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import { RegexBudget, RegexProgram } from "#agent/policy/match/regex-program.ts";
import { rewritePath } from "./rewrite-path.ts";

test("capture groups are substituted into the rewrite (Envoy's examples)", () => {
  const rule = { match: "^/service/([^/]+)(/.*)$", rewrite: "\\2/instance/\\1" };
  expect(rewritePath(rule, "/service/foo/v1/api")).toBe("/v1/api/instance/foo");
  expect(rewritePath({ match: "one", rewrite: "two" }, "/xxx/one/yyy/one/zzz")).toBe(
    "/xxx/two/yyy/two/zzz",
  );
  expect(rewritePath({ match: "(?i)/xxx/", rewrite: "/yyy/" }, "/aaa/XxX/bbb")).toBe(
    "/aaa/yyy/bbb",
  );
});

test("a regex may use one group name twice, as in RE2", () => {
  const match = String.raw`^/(?P<id>a+)/(?<id>b+)[(?P<id>]\Q(?P<id>\E$`;
  expect(rewritePath({ match, rewrite: "/\\2/\\1" }, "/aa/bP(?P<id>")).toBe("/b/aa");
  expect(RegexProgram.compile(match)?.matches("/aa/bP(?P<id>", new RegexBudget())).toBe(true);
  expect(RegexProgram.compile("(?P<>a)")).toBeUndefined();
  expect(RegexProgram.compile("(?P<a>?i)")).toBeUndefined();
});

test("`$` is literal, a doubled backslash is one, and a missing capture is empty", () => {
  expect(rewritePath({ match: "a", rewrite: "$1\\\\\\7" }, "/a")).toBe("/$1\\");
});

test("a path that does not match is unchanged", () => {
  expect(rewritePath({ match: "^/b$", rewrite: "/c" }, "/a")).toBe("/a");
});

test("capture groups count against the budget, because the search copies them at each step", () => {
  const path = `/${"a".repeat(1_000)}`;
  expect(rewritePath({ match: "(a?)".repeat(100), rewrite: "" }, "/aa")).toBe("/");
  expect(
    rewritePath({ match: `^/${"(a?)".repeat(100)}.*`, rewrite: "/\\1" }, path),
  ).toBeUndefined();
  expect(rewritePath({ match: "^/(a)(a)(a)(.*)", rewrite: "/\\1" }, path)).toBe("/a");
});

test("a replacement that exceeds the budget is not built", () => {
  const group = spyOn(Matcher.prototype, "group");
  const result = rewritePath({ match: ".+", rewrite: "\\0".repeat(1_000) }, "/".repeat(10_000));
  const copies = group.mock.calls.length;
  group.mockRestore();
  expect(result).toBeUndefined();
  expect(copies).toBeWithin(1, 101);
});

test("the copies of a route for several hosts share one compiled regex", () => {
  const compile = spyOn(RE2JS, "compile");
  const rules = Array.from({ length: 5 }, () => ({ match: "^/shared", rewrite: "/b" }));
  const paths = rules.map((rule) => rewritePath(rule, "/shared"));
  const compiles = compile.mock.calls.length;
  compile.mockRestore();
  expect([new Set(paths), compiles]).toEqual([new Set(["/b"]), 1]);
});

test("a search counts each instruction at each byte against the loop iteration", () => {
  const before = matchingSteps.total;
  expect(rewritePath({ match: "a{100}", rewrite: "" }, "/".repeat(1_000))).toHaveLength(1_000);
  expect(matchingSteps.total - before).toBeGreaterThan(100 * 1_000);
});
