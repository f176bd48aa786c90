// Sends the same calls through the agent and through the real Envoy, which the real istiod
// configures. Each difference must be on docs/reference/differences-from-istio.md.
// DIFFERENTIAL_CASES sets the number of generated calls, and DIFFERENTIAL_FIRST their first scenario.
import { expect, test } from "bun:test";
import { cellOf } from "./call.ts";
import { type Comparison, differencesOf } from "./compare.ts";
import { generatePolicies } from "./generated-policies.ts";
import { CALLS_PER_SCENARIO, generateRoutes } from "./generated-routes.ts";
import { compareInbound } from "./inbound.ts";
import { useIstio } from "./istio.ts";
import { EXPLAINED, explanationOf } from "./known-differences.ts";
import { compareOutbound } from "./outbound.ts";
import { decisionTables, routeTables } from "./tables.ts";

const istio = useIstio();

const CASES = Number(process.env["DIFFERENTIAL_CASES"] ?? 3_000);
const FIRST = Number(process.env["DIFFERENTIAL_FIRST"] ?? 0);
/** One test has this many scenarios. */
const BATCH = 50;
const ROUTES_SHARE = 0.6;
const SHOWN_MAX = 10;

const seen = new Set<string>();

function expectListed(comparisons: readonly Comparison[]): void {
  const unlisted = comparisons.flatMap((one) =>
    differencesOf(one).flatMap((difference) => {
      const title = explanationOf(one, difference);
      if (title !== undefined) seen.add(title);
      const { name, caller, protocol, port, request, responses } = one.call;
      const call = `${name}: ${caller} ${protocol} ${port} ${cellOf(request)}`;
      return title === undefined ? { call, responses, ...difference, yaml: one.yaml } : [];
    }),
  );
  expect(unlisted.slice(0, SHOWN_MAX)).toEqual([]);
  // Both proxies could also agree on nothing but errors.
  expect(comparisons.filter(({ ours }) => ours.requests.length > 0).length).toBeGreaterThan(
    comparisons.length / 10,
  );
}

/** The scenarios' indices in batches, each with its name. */
const batchesOf = (share: number): [string, number[]][] =>
  Array.from({ length: Math.ceil((CASES * share) / CALLS_PER_SCENARIO / BATCH) }, (_, batch) => {
    const first = FIRST + batch * BATCH;
    return [`${first} to ${first + BATCH - 1}`, Array.from({ length: BATCH }, (_, i) => first + i)];
  });

test("the tables of test/routes differ from Envoy only as documented", async () => {
  expectListed(await compareOutbound(istio, routeTables()));
});

test("the tables of test/decisions differ from Envoy only as documented", async () => {
  expectListed(await compareInbound(istio, await decisionTables()));
});

test.each(batchesOf(ROUTES_SHARE))(
  "generated routes %s differ from Envoy only as documented",
  async (_, indices) => {
    expectListed(await compareOutbound(istio, indices.map(generateRoutes)));
  },
);

test.each(batchesOf(1 - ROUTES_SHARE))(
  "generated policies %s differ from Envoy only as documented",
  async (_, indices) => {
    expectListed(await compareInbound(istio, await Promise.all(indices.map(generatePolicies))));
  },
);

test("each documented difference has occurred", () => {
  expect(EXPLAINED.filter((title) => !seen.has(title))).toEqual([]);
});
