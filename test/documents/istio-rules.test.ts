// Tests that the parser rejects what Istio rejects, and names the field.
import { expect, test } from "bun:test";
import { checkResource } from "#agent/api/parse-resource.ts";
import { RULE_CASES } from "#test/support/policy/istio-rules.ts";

const errorPaths = (document: unknown): string =>
  checkResource(document)
    .problems.filter(({ severity }) => severity === "error")
    .map(({ path }) => path.replace("spec.", ""))
    .join();

test("each row of istio-rules.md has its error, or is valid", () => {
  expect(RULE_CASES.map(({ origin, document }) => [origin, errorPaths(document)])).toEqual(
    RULE_CASES.map(({ origin, error }) => [origin, error]),
  );
});
