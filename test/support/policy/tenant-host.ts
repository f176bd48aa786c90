// Compiles resources for one host whose workloads are in several namespaces.
import { parseResource } from "#agent/api/parse-resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { type Compiled, compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";

/** Each has the label `app` with its name. */
export const TENANTS = [
  { namespace: "shop", name: "web" },
  { namespace: "shop", name: "batch" },
  { namespace: "bank", name: "teller" },
  { namespace: "istio-system", name: "monitor" },
] as const;
export type Tenant = (typeof TENANTS)[number];

const HOST = {
  name: "vm",
  addresses: ["10.0.0.1"],
  serviceAccounts: TENANTS.map(({ namespace, name }) => `${namespace}/${name}`),
};
const SERVER = { name: "server", addresses: ["10.0.0.9"], serviceAccounts: ["owner/api"] };
const WORKLOADS: readonly ResourceDocument[] = TENANTS.map(({ namespace, name }) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace, labels: { app: name } },
  spec: { hosts: [HOST.name], serviceAccount: name, process: { user: name } },
}));

/** The first document is the oldest. A Workload of the account `owner/api` can run on `server`. Throws if a document is invalid. */
export function compileForTenants(
  documents: readonly unknown[],
  outboundPolicy: Snapshot["outboundPolicy"],
  work?: WorkMeter,
): Compiled {
  const aged = documents.map((document, i) => {
    const parsed = parseResource(document);
    if (!parsed.ok) throw new Error(JSON.stringify(parsed.error));
    const creationTimestamp = new Date(i).toISOString();
    return { ...parsed.value, metadata: { ...parsed.value.metadata, creationTimestamp } };
  });
  const resources = [...WORKLOADS, ...aged];
  const hosts = [HOST, SERVER];
  const catalog = buildCatalog({ resources, hosts, reservations: [], discovered: [], nowMs: 0 });
  if (!catalog.ok) throw new Error(JSON.stringify(catalog.error));
  return compile(
    {
      epoch: 1,
      version: 1,
      mesh: { trustDomain: "mesh", rootNamespace: "istio-system", outboundPolicy },
      host: HOST,
      resources,
      ...catalog.value,
      slots: new SlotAllocator(0, 1_000).draft(),
      ports: new PortAllocator().draft(),
    },
    work,
  );
}
