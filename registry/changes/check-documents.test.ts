// Tests that the work limit of a request covers the parsing of its CEL expressions.
import { expect, test } from "bun:test";
import { checkDocuments } from "./check-documents.ts";
import { TOO_MUCH_WORK, WorkLimit } from "./work-limit.ts";

const telemetry = (spec: unknown) => ({
  apiVersion: "telemetry.istio.io/v1",
  kind: "Telemetry",
  metadata: { name: "logs", namespace: "shop" },
  spec,
});
const withFilters = (length: number) =>
  telemetry({
    accessLogging: Array.from({ length }, () => ({
      filter: { expression: `request.host == '${"a".repeat(982)}'` },
    })),
  });

test("a resource with too many expressions is rejected before they are parsed", async () => {
  const { problems } = await checkDocuments([withFilters(31)], new WorkLimit());
  expect(problems).toEqual([TOO_MUCH_WORK]);
});

test("the expressions of all resources of a request share one limit", () => {
  const limit = new WorkLimit();
  const admitted = Array.from({ length: 30 }, () => limit.admitsExpressions(withFilters(8)));
  expect(admitted.indexOf(false)).toBe(25);
});

test("a malformed Telemetry is left to its schema", () => {
  const specs = [null, { accessLogging: [null, { filter: { expression: 1 } }], metrics: "all" }];
  for (const spec of specs) expect(new WorkLimit().admitsExpressions(telemetry(spec))).toBe(true);
});
