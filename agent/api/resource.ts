// Names of resources, and typed accessors for their specs. No schema is loaded here, so an agent
// that starts from disk does not load zod. Only parse-resource.ts creates ResourceDocuments.
import type { WorkloadSpec } from "./ironmesh/workload.ts";
import type { WrittenSpec } from "./kind-schemas.ts";
import { groupOf, type Kind, kindOf } from "./kinds.ts";
import type { ResourceDocument } from "./schema/document.ts";

/** The spec of each kind, as specOf returns it. */
export type SpecOfKind = { [K in Kind]: K extends "Workload" ? WorkloadSpec : WrittenSpec<K> };

/** `GROUP/KIND/NAMESPACE/NAME`, which identifies a resource regardless of its API version. */
export const refOf = (doc: Pick<ResourceDocument, "apiVersion" | "kind" | "metadata">): string =>
  `${groupOf(doc.apiVersion)}/${doc.kind}/${doc.metadata.namespace}/${doc.metadata.name}`;

/** The name for messages: `VirtualService default/reviews`. */
export const titleOf = (doc: Pick<ResourceDocument, "kind" | "metadata">): string =>
  `${doc.kind} ${doc.metadata.namespace}/${doc.metadata.name}`;

/** `NAMESPACE/NAME`, which identifies a resource within its kind. */
export const qualifiedNameOf = ({ metadata }: ResourceDocument): string =>
  `${metadata.namespace}/${metadata.name}`;

/** The typed spec of a parsed document. Throws if the document is of another kind. */
export function specOf<K extends Kind>(doc: ResourceDocument, kind: K): SpecOfKind[K] {
  if (kindOf(doc) !== kind) throw new Error(`expected a ${kind}, got a ${doc.kind}`);
  // parseResource validated the spec against this kind's schema, which has no transforms or
  // defaults.
  const spec = doc.spec as SpecOfKind[K];
  // A Workload that has a `hostSelector` may omit `hosts`.
  const lacksHosts = kind === "Workload" && (spec as WrittenSpec<"Workload">).hosts === undefined;
  return lacksHosts ? { ...spec, hosts: [] } : spec;
}

type Targeting = Pick<SpecOfKind["AuthorizationPolicy"], "selector" | "targetRefs">;

/** The fields by which a policy selects workloads. An EnvoyFilter has other names for the selector. */
export function targetingOf({ kind, spec }: Pick<ResourceDocument, "kind" | "spec">): Targeting {
  if (kind !== "EnvoyFilter") return spec ?? {};
  const { workloadSelector, targetRefs } = (spec ?? {}) as SpecOfKind["EnvoyFilter"];
  return { selector: workloadSelector && { matchLabels: workloadSelector.labels }, targetRefs };
}

export const readVirtualService = (doc: ResourceDocument) => specOf(doc, "VirtualService");
export const readDestinationRule = (doc: ResourceDocument) => specOf(doc, "DestinationRule");
export const readGateway = (doc: ResourceDocument) => specOf(doc, "Gateway");
export const readServiceEntry = (doc: ResourceDocument) => specOf(doc, "ServiceEntry");
export const readWorkloadGroup = (doc: ResourceDocument) => specOf(doc, "WorkloadGroup");
export const readSidecar = (doc: ResourceDocument) => specOf(doc, "Sidecar");
export const readPeerAuthentication = (doc: ResourceDocument) => specOf(doc, "PeerAuthentication");
export const readRequestAuthentication = (doc: ResourceDocument) =>
  specOf(doc, "RequestAuthentication");
export const readAuthorizationPolicy = (doc: ResourceDocument) =>
  specOf(doc, "AuthorizationPolicy");
export const readRollout = (doc: ResourceDocument) => specOf(doc, "Rollout");
export const readTrustDomain = (doc: ResourceDocument) => specOf(doc, "TrustDomain");
export const readWorkload = (doc: ResourceDocument) => specOf(doc, "Workload");
export const readTaskWorkload = (doc: ResourceDocument) => specOf(doc, "TaskWorkload");
export const readKubernetesGateway = (doc: ResourceDocument) => specOf(doc, "KubernetesGateway");
export const readBackendTlsPolicy = (doc: ResourceDocument) => specOf(doc, "BackendTLSPolicy");
export const readListenerSet = (doc: ResourceDocument) => specOf(doc, "ListenerSet");

/**
 * Serialises with sorted keys, so that equal values give equal bytes and can be compared and
 * hashed.
 */
export function canonicalJson(value: unknown): string {
  return JSON.stringify(value, (_key, inner: unknown) => {
    if (typeof inner !== "object" || inner === null || Array.isArray(inner)) return inner;
    const keys = Object.keys(inner);
    if (keys.every((key, i) => i === 0 || (keys[i - 1] as string) < key)) return inner;
    const fields = inner as Readonly<Record<string, unknown>>;
    return Object.fromEntries(keys.sort().map((key) => [key, fields[key]]));
  });
}

/** The number of limits with `scope: MESH` in a resource of any kind. */
export const meshLimitCount = (doc: ResourceDocument): number =>
  doc.kind === "RateLimit"
    ? (specOf(doc, "RateLimit").limits ?? []).filter(({ scope }) => scope === "MESH").length
    : 0;
