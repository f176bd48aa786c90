// Tests regex path rewrites.
import { expect, test } from "bun:test";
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

test("`$` is literal, a doubled backslash is one, and a missing capture is empty", () => {
  expect(rewritePath({ match: "a", rewrite: "$1\\\\\\7" }, "/a")).toBe("/$1\\");
});

test("a path that does not match is unchanged", () => {
  expect(rewritePath({ match: "^/b$", rewrite: "/c" }, "/a")).toBe("/a");
});
