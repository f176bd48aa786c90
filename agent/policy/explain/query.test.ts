// Tests that `explain` rejects a request that the data path would see in another form.
import { expect, test } from "bun:test";
import type { ExplainQuery } from "#agent/api/session/explain.ts";
import { hostOf } from "#test/support/policy/guarded-host.ts";
import { explainQuery } from "./query.ts";
import { snapshotDirectory } from "./snapshot-directory.ts";

const directory = snapshotDirectory(hostOf([]));

function outcomeOf(request: Partial<ExplainQuery>): string {
  const result = explainQuery(directory, {
    from: "plaintext",
    to: "reviews",
    port: 9080,
    ...request,
  });
  return result.ok ? "explained" : result.error.code;
}

test.each(["/%61", "/%7euser", "/%5F", "/a%2", "/%zz", "/%00", "/a#b", "/a/../b", "/a%2fb"])(
  "the path %s is rejected, because the agent would change or reject it",
  (path) => expect(outcomeOf({ path })).toBe("invalid_question"),
);

test.each(["/a", "/caf%C3%A9", "/a%20b", "/a?to=http://b/../%61"])(
  "the path %s is explained",
  (path) => expect(outcomeOf({ path })).toBe("explained"),
);

test("Host is rejected as a header, because policies read the host instead", () => {
  expect(outcomeOf({ headers: [["Host", "a"]] })).toBe("invalid_question");
});
