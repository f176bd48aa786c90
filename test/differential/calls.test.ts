// Sends the same calls through the agent and through the real Envoy, which the real istiod
// configures. Each difference must be on docs/reference/differences-from-istio.md.
// DIFFERENTIAL_CASES scales the number of generated calls: each generator makes its share of it.
// DIFFERENTIAL_FIRST sets the first scenario.
import { expect, test } from "bun:test";
import { cellOf, type Scenario } from "./call.ts";
import { type Comparison, differencesOf } from "./compare.ts";
import { GATEWAY_EXAMPLES } from "./gateways/examples.ts";
import { generateGateways } from "./gateways/generated.ts";
import { compareGateways } from "./gateways/proxies.ts";
import { generatePolicies } from "./generated-policies.ts";
import { CALLS_PER_SCENARIO, generateRoutes } from "./generated-routes.ts";
import { compareInbound } from "./inbound.ts";
import { useIstio } from "./istio.ts";
import { EXPLAINED, explanationOf } from "./known-differences.ts";
import { compareOutbound } from "./outbound.ts";
import { decisionTables, routeTables } from "./tables.ts";
import { WORKLOAD_EXAMPLES } from "./workloads/examples.ts";
import {
  generateCustomPolicies,
  generateFilterOrders,
  generatePeerAuthentications,
} from "./workloads/generated.ts";
import { compareWorkloads, sendsMtlsToDisabledPort } from "./workloads/proxies.ts";

const istio = useIstio();

const CASES = Number(process.env["DIFFERENTIAL_CASES"] ?? 3_000);
const FIRST = Number(process.env["DIFFERENTIAL_FIRST"] ?? 0);
/** One test has this many scenarios. */
const BATCH = 50;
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
  for (const { envoy, yaml } of comparisons.filter(sendsMtlsToDisabledPort))
    expect(envoy.response.start, yaml).toBe("closed");
  // Both proxies could also agree on nothing but errors.
  expect(comparisons.filter(({ ours }) => ours.requests.length > 0).length).toBeGreaterThan(
    comparisons.length / 10,
  );
}

/** The scenarios' indices in batches, each with its name. */
function batchesOf(share: number): [string, number[]][] {
  const indices = Array.from(
    { length: Math.ceil((CASES * share) / CALLS_PER_SCENARIO) },
    (_, i) => FIRST + i,
  );
  const batches = Map.groupBy(indices, (_, i) => Math.floor(i / BATCH)).values();
  return [...batches].map((batch) => [`${batch[0]} to ${batch.at(-1)}`, batch]);
}

test("the tables of test/routes differ from Envoy only as documented", async () => {
  expectListed(await compareOutbound(istio, routeTables()));
});

test("the tables of test/decisions differ from Envoy only as documented", async () => {
  expectListed(await compareInbound(istio, await decisionTables()));
});

test("the examples of gateways differ from Envoy only as documented", async () => {
  expectListed(await compareGateways(istio, GATEWAY_EXAMPLES));
});

test("the examples of CUSTOM policies differ from Envoy only as documented", async () => {
  expectListed(await compareWorkloads(istio, WORKLOAD_EXAMPLES));
});

type Generate = (index: number) => Scenario | Promise<Scenario>;
const GENERATORS: [name: string, share: number, Generate, typeof compareOutbound][] = [
  ["routes", 2 / 3, generateRoutes, compareOutbound],
  ["policies", 1 / 2, generatePolicies, compareInbound],
  ["gateways", 1 / 6, generateGateways, compareGateways],
  ["CUSTOM policies", 1 / 10, generateCustomPolicies, compareWorkloads],
  ["PeerAuthentications", 1 / 10, generatePeerAuthentications, compareWorkloads],
  ["filter orders", 1 / 15, generateFilterOrders, compareWorkloads],
];

for (const [name, share, generate, compare] of GENERATORS)
  test.each(batchesOf(share))(
    `generated ${name} %s differ from Envoy only as documented`,
    async (_, indices) => {
      expectListed(await compare(istio, await Promise.all(indices.map(generate))));
    },
  );

test("each documented difference has occurred", () => {
  expect(EXPLAINED.filter((title) => !seen.has(title))).toEqual([]);
});
