// Groups hosts by service scope: hosts that see the same services and routes. One host can
// represent its group when all services must be compiled. The scope depends only on a host's
// gateways, and on those of its namespaces that have their own rules.

import { titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { memo } from "#registry/model/incremental.ts";
import type { Publication } from "#registry/model/units.ts";
import { POLICY_KINDS, ROUTING_KINDS } from "./dry-compile-slice.ts";
import { hostsIn, isGateway, isWide } from "./rule-references.ts";

interface Reach {
  readonly exportTo?: readonly string[];
  readonly workloadSelector?: unknown;
  readonly parentRefs?: readonly { readonly namespace?: string }[];
}

/** Returns a function that yields the same key for hosts with the same service scope. */
export function serviceScopeKeys(publication: Publication): (host: string) => string {
  const roleOf = workloadRoles(publication);
  return (host) => {
    const workloads = publication.workloadsOn(host);
    // Gateways of one host can contend for a port, and that warning names the host.
    if (workloads.filter(isGateway).length > 1) return `/${host}`;
    return [...new Set(workloads.map(roleOf))].filter(Boolean).sort().join();
  };
}

/** Returns a function that yields the same key for Workloads that see the same services and routes. */
export const workloadRoles = memo((publication: Publication) => {
  const rules = publication.resources.filter(
    ({ kind }) => ROUTING_KINDS.has(kind) || kind === "Sidecar",
  );
  const special = new Set(rules.flatMap(viewersOf));
  const selecting = new Set(
    rules
      .filter(({ spec }) => (spec as Reach).workloadSelector !== undefined)
      .map(({ metadata }) => metadata.namespace),
  );
  return (workload: ResourceDocument): string => {
    const { namespace } = workload.metadata;
    if (isGateway(workload) || selecting.has(namespace) || selecting.has(ROOT_NAMESPACE))
      return titleOf(workload);
    return special.has(namespace) || special.has(ANY) ? namespace : "";
  };
});

/** Marker for all namespaces. */
const ANY = "/any";

/** The namespaces that may see a service differently from the others because of this rule. */
function viewersOf(rule: ResourceDocument): readonly string[] {
  const { kind, spec } = rule;
  const { namespace } = rule.metadata;
  if (kind === "Sidecar") return [namespace === ROOT_NAMESPACE ? ANY : namespace];
  const { exportTo, parentRefs = [] } = spec as Reach;
  const owners = [
    ...hostsIn(rule).map((name) => name.split(".")[1]),
    ...parentRefs.map((parent) => parent.namespace),
  ].filter((owner): owner is string => owner !== undefined && owner !== namespace);
  // A namespace prefers its own ServiceEntry to those of others.
  const isPlain = kind !== "ServiceEntry" && exportTo === undefined && owners.length === 0;
  return isPlain ? [] : [namespace, ...owners, ...(exportTo ?? [])];
}

/**
 * Whether a host's own Workloads and policies depend on the document. A ServiceEntry that selects
 * Workloads gives them ports.
 */
export const isLocal = (document: ResourceDocument): boolean =>
  document.kind === "ServiceEntry"
    ? isWide(document)
    : !ROUTING_KINDS.has(document.kind) && document.kind !== "Sidecar";

/**
 * Whether the problem concerns a Workload or its policies, and so is not caused by the omitted
 * services.
 */
export function isLocalProblem({ document = "" }: Problem): boolean {
  const [kind = ""] = document.split(" ", 1);
  return kind === "Workload" || POLICY_KINDS.has(kind);
}
