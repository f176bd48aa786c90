import { expect, test } from "bun:test";
import { parseStatuses } from "#agent/api/schema/expected-statuses.ts";
import { sample } from "#test/support/server/reporting-mesh.ts";
import { withoutExpected } from "./expected-statuses.ts";

const responses = (...all: [status: number, flags: string, count: number][]) =>
  sample("web", "db", {
    requests: 100,
    failedResponses: all.map(([status, flags, count]) => ({ status, flags, count })),
  });

test("the app's expected status is a success, and no failing path", () => {
  const reported = { ...responses([503, "-", 40], [500, "-", 2]), pathFailures: 40 };
  expect(withoutExpected(reported, new Set([503]))).toMatchObject({
    requests: 100,
    failed: 2,
    pathFailures: 2,
    failedResponses: [{ status: 500 }],
  });
});

test("an agent's reply with the same status still fails, with or without a flag", () => {
  const faults = [
    { outcome: "failed", reason: "destination_agent", count: 30 },
    { outcome: "failed", reason: "no_healthy_upstream", count: 5 },
  ] as const;
  const reported = { ...responses([503, "-", 40], [503, "UH", 5]), faults };
  expect(withoutExpected(reported, new Set([503])).failed).toBe(35);
});

test("499 stands for a long poll that its client ends", () => {
  expect(withoutExpected(responses([0, "DC", 40]), new Set([499])).unanswered).toBe(0);
  expect(withoutExpected(responses([0, "UC", 40]), new Set([499])).failed).toBe(40);
});

test("only a list of error statuses is valid", () => {
  expect(parseStatuses("404, 503")).toEqual([404, 503]);
  for (const text of ["", "200", "5xx", "503,", "500-599"])
    expect(parseStatuses(text)).toBeUndefined();
});
