// Runs the server's review on two versions of a mesh's resources, without a server.
import { readResources } from "#agent/api/read-yaml.ts";
import { refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { reviewChange } from "#registry/changes/review/review.ts";
import type { MeshState } from "#registry/store/store.ts";
import { buildTables } from "#registry/store/tables.ts";

export const SETTINGS = {
  trustDomain: "mesh",
  rootNamespace: "istio-system",
  outboundPolicy: "allow_any",
} as const;

export function parseAll(texts: readonly string[]): readonly ResourceDocument[] {
  const { resources, problems } = readResources(texts.join("\n---\n"), "test");
  const errors = problems.filter(({ severity }) => severity === "error");
  if (errors.length > 0 && texts.length > 0) throw new Error(JSON.stringify(errors));
  return resources;
}

/** `hosts` has the labels of each joined host. `more` replaces tables of the state. */
export async function reviewOf(
  before: readonly string[],
  after: readonly string[],
  hosts: Record<string, Record<string, string>> = {},
  more: Record<string, unknown> = {},
) {
  const [old, now] = [before, after].map(
    (texts) => new Map(parseAll(texts).map((one) => [refOf(one), one])),
  );
  const edits = [...new Map([...(old ?? []), ...(now ?? [])])]
    .map(([ref, subject]) => ({ subject, before: old?.get(ref), after: now?.get(ref) }))
    .filter((edit) => !isSameJson(edit.before, edit.after));
  const state = {
    ...buildTables([]),
    epoch: 1,
    version: 1,
    resources: [...(old ?? [])]
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([, document]) => ({ document, revision: 1 })),
    hosts: Object.entries(hosts).map(([name, labels]) => ({
      name,
      labels,
      addresses: [],
      serviceAccounts: [],
    })),
    ...more,
  } as unknown as MeshState;
  const review = await reviewChange(state, { edits, isDryRun: true }, SETTINGS);
  if (!review.ok) throw new Error(JSON.stringify(review.error));
  return review.value;
}

const resource = (group: string) => (kind: string, metadata: string, spec: string) =>
  `{apiVersion: ${group}/v1, kind: ${kind}, metadata: {name: ${metadata}}, spec: {${spec}}}`;
export const own = resource("ironmesh.dev");
export const networking = resource("networking.istio.io");
export const security = resource("security.istio.io");
export const APP = "selector: {matchLabels: {app: db}}";
export const DB = own(
  "Workload",
  "db, labels: {app: db}",
  "hosts: [vm1, vm2], serviceAccount: db, process: {uid: 7}, services: [{name: db, ports: [{port: 80, protocol: HTTP}]}]",
);
export const STRICT = security("PeerAuthentication", "strict", `${APP}, mtls: {mode: STRICT}`);
export const allow = (...rules: string[]) =>
  security("AuthorizationPolicy", "a", `${APP}, rules: [${rules}]`);
export const deny = (rule: string) =>
  security("AuthorizationPolicy", "d", `${APP}, action: DENY, rules: [${rule}]`);
export const from = (source: string, operation = "") =>
  `{from: [{source: {${source}}}]${operation && `, to: [{operation: {${operation}}}]`}}`;
export const ANN = "principals: [cluster.local/ns/default/sa/ann]";
export const BOTH =
  "principals: [cluster.local/ns/default/sa/ann, cluster.local/ns/default/sa/bob]";
