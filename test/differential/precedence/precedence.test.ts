// Sends calls through the agent and through Istio's sidecars, under sets of resources that compete
// for one host. It compares the endpoints, the route and the traffic policy of each client and port.
// PRECEDENCE_SETS sets the number of sets, and PRECEDENCE_FIRST the first seed (`npm run test:precedence`).
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { documentOf, timestampAt } from "#test/differential/documents.ts";
import type { Json } from "#test/differential/envoy-config.ts";
import { useIstio } from "#test/differential/istio.ts";
import { compileForTenants, TENANTS, type Tenant } from "#test/support/policy/tenant-host.ts";
import { REWRITES } from "./rewrites.ts";
import { ADDRESS, BATCH, DOMAIN, generateSet, HOST, PORTS, type Port } from "./sets.ts";
import { call, onLoopback, Results, startAgent, startApps } from "./traffic.ts";

const SETS = Number(process.env["PRECEDENCE_SETS"] ?? 60);
const FIRST = Number(process.env["PRECEDENCE_FIRST"] ?? 0);
const MESH_CONFIG = documentOf("MeshConfig", "istio-system/default", {
  outboundTrafficPolicy: { mode: "REGISTRY_ONLY" },
});

const istio = useIstio();
const stack = new DisposableStack();
/** The seeds of the sets with each difference. */
const counts = new Map<string, Set<number>>();
let targetPorts: ReadonlyMap<number, number>;
let lastId = 0;

beforeAll(async () => {
  targetPorts = await startApps(stack);
});

afterAll(() => {
  stack.dispose();
  for (const [title, seeds] of counts) console.log(`${seeds.size} of ${SETS} sets: ${title}`);
});

const count = (title: string, seed: number) =>
  counts.set(title, (counts.get(title) ?? new Set<number>()).add(seed));
const nodeOf = ({ namespace, name }: Tenant) => ({ namespace, labels: { app: name } });

/** Gives a set a domain and an address of its own, so that Istio can have many sets at a time. */
function forIstio(set: readonly Json[]) {
  const id = ++lastId;
  const address = `198.18.${id >> 8}.${id & 255}`;
  const rename = (text: string) =>
    text.replaceAll(DOMAIN, `set${id}.example`).replaceAll(ADDRESS, address);
  const documents: Json[] = JSON.parse(onLoopback(rename(JSON.stringify(set))));
  for (const [age, { kind, metadata }] of documents.entries())
    if (kind !== "Sidecar")
      Object.assign(metadata, {
        name: `${metadata.name}-${id}`,
        creationTimestamp: timestampAt(age),
      });
  const resultsOf = (client: Tenant, port: Port) =>
    new Results(async () =>
      call(await istio.connect(nodeOf(client), address, port.number), rename(HOST), port),
    );
  return { documents, resultsOf };
}

function applyAll(sets: readonly { readonly documents: readonly Json[] }[]): Promise<void> {
  const byName = new Map<string, Json>();
  for (const document of sets.flatMap(({ documents }) => documents)) {
    const key = JSON.stringify(document["metadata"]);
    const sidecar = byName.get(key);
    if (sidecar === undefined) byName.set(key, document);
    else sidecar["spec"].egress[0].hosts.push(...document["spec"].egress[0].hosts);
  }
  return istio.apply([MESH_CONFIG, ...byName.values()], TENANTS.map(nodeOf), { validates: false });
}

interface Case {
  readonly seed: number;
  readonly client: Tenant;
  /** The agent's results under the generated set. */
  readonly ours: ReadonlyMap<Port, Results>;
  /** The set for Istio, and the rewrites that it has not had yet. */
  set: Json[];
  rewrites: readonly string[];
  title?: string;
  differences?: string[];
}

/** Returns the cases in which Istio differs. */
async function compare(cases: readonly Case[]): Promise<Case[]> {
  const groups = [...Map.groupBy(cases, ({ set }) => JSON.stringify(set))].map(
    ([text, sharing]) => ({ ...forIstio(JSON.parse(text)), sharing }),
  );
  await applyAll(groups);
  for (const { resultsOf, sharing } of groups)
    await Promise.all(
      sharing.map(async (compared) => {
        compared.differences = [];
        for (const [port, ours] of compared.ours) {
          const theirs = resultsOf(compared.client, port);
          if (await ours.equals(theirs)) continue;
          const [agentText, istioText] = [ours, theirs].map(({ seen }) =>
            [...seen].sort().join("; "),
          );
          compared.differences.push(`${port.number}: ${agentText}; in Istio: ${istioText}`);
        }
      }),
    );
  return cases.filter(({ differences = [] }) => differences.length > 0);
}

/** Applies the next rewrite that changes the set. False if there is none. */
function rewriteNext(compared: Case): boolean {
  for (const [i, title] of compared.rewrites.entries()) {
    const set = REWRITES[title]?.(structuredClone(compared.set), compared.client) ?? [];
    if (Bun.deepEquals(set, compared.set)) continue;
    Object.assign(compared, { set, title, rewrites: compared.rewrites.slice(i + 1) });
    return true;
  }
  return false;
}

function casesOf(seed: number, callAgent: ReturnType<typeof startAgent>): Case[] {
  const set = generateSet(seed, targetPorts);
  const { snapshot } = compileForTenants(set, "registry_only");
  return TENANTS.map((client) => {
    const ours = new Map(
      PORTS.map((port) => [port, new Results(async () => callAgent(snapshot, client.name, port))]),
    );
    return { seed, client, ours, set, rewrites: Object.keys(REWRITES) };
  });
}

const describeCase = ({ seed, client, differences = [] }: Case): string[] => [
  `set ${seed}, from ${client.namespace}/${client.name}`,
  ...differences,
  ...generateSet(seed, new Map()).map(
    ({ kind, metadata, spec }) =>
      `${kind} ${metadata.namespace}/${metadata.name} ${Bun.YAML.stringify(spec)}`,
  ),
];

const firstSeeds = Array.from(
  { length: Math.ceil(SETS / BATCH) },
  (_, i) => (Math.floor(FIRST / BATCH) + i) * BATCH,
);

test.each(firstSeeds)("the sets from %d differ from Istio only as documented", async (first) => {
  const callAgent = startAgent(targetPorts);
  const cases = Array.from({ length: BATCH }, (_, i) => casesOf(first + i, callAgent)).flat();
  for (let open = cases; open.length > 0; ) open = (await compare(open)).filter(rewriteNext);
  const unlisted = cases.filter(({ differences = [] }) => differences.length > 0);
  for (const compared of cases) {
    const title = unlisted.includes(compared) ? "UNLISTED" : compared.title;
    if (title !== undefined) for (const key of ["any difference", title]) count(key, compared.seed);
  }
  expect(unlisted.slice(0, 2).map(describeCase)).toEqual([]);
  // Both proxies could also agree on nothing but errors.
  const results = cases.flatMap(({ ours }) => [...ours.values()].flatMap(({ seen }) => [...seen]));
  expect(results.filter((result) => result.includes(":")).length).toBeGreaterThan(BATCH);
});

test("the users' page lists each difference", () => {
  const page = readFileSync(
    new URL("../../../docs/reference/precedence.md", import.meta.url),
    "utf8",
  );
  expect(Object.keys(REWRITES).filter((title) => !page.includes(`| ${title} |`))).toEqual([]);
});
