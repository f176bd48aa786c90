// Lints valid resources for probable mistakes, such as a name that does not exist.

import { timeoutOf } from "#agent/api/ironmesh/rate-limit-defaults.ts";
import { readWorkload, specOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { mapInSlices, pauseAfter } from "#agent/io/slices.ts";
import { compileRate } from "#agent/policy/compile/workloads/rate-limits.ts";
import { hasLeases } from "#agent/quota/lease.ts";
import { documentsOf, ofKind, withTitles } from "#registry/model/document-index.ts";
import { accountOfGroup } from "#registry/model/group-members.ts";
import type { Candidate } from "./compile-hosts.ts";
import { missingCallTargets, missingPatchTargets } from "./envoy-filter-references.ts";
import { lintGatewayBindings, lintListeners } from "./lint-gateways.ts";
import { KnownNames } from "./review/known-names.ts";
import { lintExports } from "./review/partner-exports.ts";

/** The advice in a warning reads all workloads, so the lint stops after this many. */
const WARNINGS_MAX = 100;

/**
 * Returns warnings for the applied resources, named by `titles`. The candidate is the mesh with
 * those resources applied.
 */
export async function lint(titles: readonly string[], candidate: Candidate): Promise<Problem[]> {
  if (titles.length === 0) return [];
  const lintReferences = referenceLinter(candidate);
  const applied = new Set(titles);
  const all = documentsOf(candidate.state.resources);
  const workloads = ofKind(all, "Workload");
  const found = candidate.catalog.warnings.filter(({ document = "" }) => applied.has(document));
  await pauseAfter(titles.length);
  await mapInSlices(withTitles(all, applied), (one) => {
    if (found.length < WARNINGS_MAX)
      found.push(...lintReferences(one), ...memberless(one, workloads), ...outageEffects(one));
  });
  return found;
}

/** Returns a function that warns about the references of a resource that have no target. */
export function referenceLinter(candidate: Candidate): (document: ResourceDocument) => Problem[] {
  const all = documentsOf(candidate.state.resources);
  const workloads = ofKind(all, "Workload");
  const names = new KnownNames(candidate);
  return (document) => [
    ...lintGatewayBindings(document, ofKind(all, "Gateway")),
    ...lintListeners(document, workloads),
    ...missingPatchTargets(document, candidate, "warning"),
    ...missingCallTargets(document, candidate),
    ...names.lint(document),
    ...lintExports(document, all),
  ];
}

/** Only mesh-wide limits make traffic depend on the config servers. A stated `failureMode` accepts that. */
function outageEffects(document: ResourceDocument): Problem[] {
  if (document.kind !== "RateLimit") return [];
  const policy = { ...document.metadata, spec: specOf(document, "RateLimit") };
  return (policy.spec.limits ?? []).flatMap((limit, i) => {
    if (limit.scope !== "MESH" || limit.dryRun || limit.failureMode !== undefined) return [];
    const { requests, perMs, burst } = compileRate(policy, limit);
    const timeout = timeoutOf(limit);
    const newKeys =
      limit.by === undefined ? "" : `, or after ${timeout} for a key that is new to it`;
    const when = hasLeases({ burst, tokensPerMs: requests / perMs })
      ? `once a host has spent its lease (10 minutes of its recent traffic, at most 10 % of the remaining budget)${newKeys}`
      : `after ${timeout}, because this limit is too small for leases`;
    const reason = `while no config server is reachable, requests get 503 ${when}: set \`failureMode\` to ALLOW to admit them, or to DENY to accept this`;
    return { document: titleOf(document), path: `spec.limits[${i}]`, reason, severity: "warning" };
  });
}

/**
 * Warns about a WorkloadGroup without members. A group's members appear as a Workload with the
 * group's name.
 */
function memberless(document: ResourceDocument, workloads: readonly ResourceDocument[]): Problem[] {
  if (document.kind !== "WorkloadGroup") return [];
  const { namespace, name } = document.metadata;
  const same = workloads.find(
    ({ metadata }) => metadata.namespace === namespace && metadata.name === name,
  );
  const account = accountOfGroup(document);
  if (same !== undefined && `${namespace}/${readWorkload(same).serviceAccount}` === account)
    return [];
  const reason =
    same === undefined
      ? `has no member yet: add a new host with \`meshctl host token create --host HOST --service-account ${account}\`, or a joined one with \`meshctl host grant add HOST ${account}\``
      : `has no members: Workload ${namespace}/${name} has the same name`;
  return [{ document: titleOf(document), path: "spec.template", reason, severity: "warning" }];
}
