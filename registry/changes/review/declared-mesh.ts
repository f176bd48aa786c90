// The workloads and policies that resources declare, without hosts, grants or discovered data. Checks
// on this view give the same result offline, and no host or source can influence them.

import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { type Sources, sortSources } from "#agent/policy/compile/inputs/sources.ts";
import { policyTargetOf } from "#agent/policy/compile/workloads/workloads.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import { baseOf } from "#registry/model/document-index.ts";
import { workloadOfGroup } from "#registry/model/group-members.ts";
import { memo } from "#registry/model/incremental.ts";
import { asSentToAgents } from "#registry/model/selected-hosts.ts";
import { workloadOfTasks } from "#registry/model/task-members.ts";

export type DeclaredWorkload = ReturnType<typeof policyTargetOf>;

export const WORKLOAD_KINDS: readonly string[] = ["Workload", "WorkloadGroup", "TaskWorkload"];
const ACCESS_KINDS = [
  ...WORKLOAD_KINDS,
  "AuthorizationPolicy",
  "PeerAuthentication",
  "RequestAuthentication",
  "OIDCAuthentication",
  "ServiceEntry",
  "MeshConfig",
  "KubernetesCluster",
  "TrustDomain",
];

/** True for the kinds that declare listeners, whose workloads may be in other namespaces. */
export const configuresGateways = (document: ResourceDocument): boolean =>
  isKindWith(kindOf(document), "appliesTo", "gateways") && document.kind !== "ReferenceGrant";

/** True for the kinds that determine a workload's ports, and the clients that it admits. */
export const affectsAccess = (document: ResourceDocument): boolean =>
  ACCESS_KINDS.includes(document.kind) || configuresGateways(document);

/** As `NAMESPACE/ACCOUNT`. */
export const declaredAccounts = (documents: readonly ResourceDocument[]): string[] =>
  documents.flatMap(({ metadata, spec = {} }) => {
    type Spec = { readonly serviceAccount?: string; readonly template?: Spec };
    const { template, serviceAccount = template?.serviceAccount } = spec as Spec;
    return serviceAccount === undefined ? [] : `${metadata.namespace}/${serviceAccount}`;
  });

/**
 * `account` is `NAMESPACE/ACCOUNT` for a principal of this mesh, or its whole path if that has another
 * form. `otherDomain` is neither the mesh's nor a partner's.
 */
export function readPrincipal(principal: string, trustDomain: string, partners: readonly string[]) {
  const [, domain, path = ""] = /^(?:spiffe:\/\/)?([^/:]+)\/(.+)$/.exec(principal) ?? [];
  if (domain === undefined || partners.includes(domain)) return {};
  const account = /^ns\/([^/]+\/sa\/[^/]+)$/.exec(path)?.[1]?.replace("/sa/", "/");
  if (domain === "*") return { account };
  if ([trustDomain, "cluster.local"].includes(domain)) return { account: account ?? `/${path}` };
  return domain.includes("*") ? {} : { otherDomain: domain };
}

/** The same object while only rules change. */
export const declaredMeshOf = (documents: readonly ResourceDocument[]): DeclaredMesh =>
  ofBase(baseOf(documents));

const ofBase = memo((base: readonly ResourceDocument[]) => new DeclaredMesh(base));

/** The kinds of the base that protections depend on, beside those of affectsAccess(). */
const OTHER_KINDS = ["ReferenceGrant", "Sidecar", "BackendTLSPolicy"];

/** It has no rules: see document-index.ts. */
export class DeclaredMesh {
  /** Each WorkloadGroup and TaskWorkload is one Workload here. */
  readonly documents: readonly ResourceDocument[];
  readonly sources: Sources;
  readonly #rules: ReadonlyMap<string, Sources["Workload"]>;
  readonly #workloads = new Map<string, readonly DeclaredWorkload[]>();

  constructor(base: readonly ResourceDocument[]) {
    this.documents = base
      .filter((one) => affectsAccess(one) || OTHER_KINDS.includes(one.kind))
      .map(asWorkload);
    this.sources = sortSources(this.documents, new ProblemList());
    this.#rules = Map.groupBy(this.sources.Workload, ({ namespace }) => namespace);
  }

  workloadsIn(namespace: string): readonly DeclaredWorkload[] {
    const known = this.#workloads.get(namespace);
    if (known !== undefined) return known;
    const hosts = new HostResolver([]);
    const ServiceEntry = this.sources.ServiceEntry.filter(({ spec }) => spec.workloadSelector);
    const sources = { ...this.sources, ServiceEntry };
    const found = (this.#rules.get(namespace) ?? []).map((one) =>
      policyTargetOf(one, sources, hosts),
    );
    this.#workloads.set(namespace, found);
    return found;
  }
}

function asWorkload(document: ResourceDocument): ResourceDocument {
  if (document.kind === "WorkloadGroup") return workloadOfGroup(document, []);
  return document.kind === "TaskWorkload" ? workloadOfTasks(document) : asSentToAgents(document);
}
