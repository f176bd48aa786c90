// Golden tests of the policy compiler, one folder per case. mesh.yaml is the input, host.txt names
// the compiling host (default: the first by name), and snapshot.json is the expected snapshot with
// its problems. UPDATE_GOLDEN=1 rewrites the snapshots. Review the diff before committing, and
// format it with `biome check --write test/golden`.
import { describe, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { readResources } from "#agent/api/read-yaml.ts";
import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";

const cases = readdirSync(import.meta.dir, { withFileTypes: true })
  .filter((entry) => entry.isDirectory())
  .map((entry) => entry.name)
  .sort();

const textOf = async (path: string): Promise<string | undefined> => {
  const file = Bun.file(`${import.meta.dir}/${path}`);
  return (await file.exists()) ? await file.text() : undefined;
};

/**
 * Builds a catalog in which every host that a Workload names has joined, with all service accounts
 * granted. Each has an IPv4 and an IPv6 address derived from its position.
 */
function catalogOf(resources: readonly ResourceDocument[]) {
  const workloads = resources.filter((doc) => doc.kind === "Workload");
  const names = [...new Set(workloads.flatMap((doc) => readWorkload(doc).hosts))].sort();
  const accounts = workloads.map(
    (doc) => `${doc.metadata.namespace}/${readWorkload(doc).serviceAccount}`,
  );
  const hosts = names.map((name, i) => ({
    name,
    serviceAccounts: accounts,
    addresses: [`10.0.0.${i + 1}`, `fd00::${i + 1}`],
  }));
  const view = buildCatalog({
    resources,
    hosts,
    reservations: [],
    discovered: [],
    nowMs: 0,
  });
  if (!view.ok) throw new Error(JSON.stringify(view.error));
  return { hosts, ...view.value };
}

async function compileCase(name: string) {
  const read = readResources((await textOf(`${name}/mesh.yaml`)) ?? "", "mesh.yaml");
  expect(read.problems).toEqual([]);
  const { hosts, services, endpoints } = catalogOf(read.resources);
  const wanted = (await textOf(`${name}/host.txt`))?.trim();
  const host = hosts.find((h) => h.name === (wanted ?? hosts[0]?.name));
  if (host === undefined) throw new Error(`${name}: no Workload names host ${wanted}`);
  return compile({
    epoch: 1,
    version: 1,
    mesh: {
      trustDomain: "lab.example",
      rootNamespace: "istio-system",
      outboundPolicy: "allow_any",
    },
    host,
    resources: read.resources,
    services,
    endpoints,
    slots: new SlotAllocator(64, 65_536).draft(),
    ports: new PortAllocator().draft(),
  });
}

describe("each golden policy compiles to its snapshot.json", () => {
  test("the golden cases are found", () => expect(cases.length).toBeGreaterThan(11));

  for (const name of cases) {
    test(name, async () => {
      const { snapshot, problems } = await compileCase(name);
      const compiled = { snapshot, problems };
      const path = `${name}/snapshot.json`;
      if (process.env["UPDATE_GOLDEN"] === "1")
        await Bun.write(`${import.meta.dir}/${path}`, `${JSON.stringify(compiled, null, 1)}\n`);
      const expected: unknown = JSON.parse((await textOf(path)) ?? "null");
      expect(JSON.parse(JSON.stringify(compiled))).toEqual(expected);
    });
  }
});
