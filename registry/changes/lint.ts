// Lints valid resources for probable mistakes. For example, a policy that selects no Workload has
// no effect, usually because of a typo.

import { pluginCodesOf } from "#agent/api/extensions/plugin-resources.ts";
import { timeoutOf } from "#agent/api/ironmesh/rate-limit.ts";
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import type { ServiceEntrySpec } from "#agent/api/networking/service-entry.ts";
import { readKubernetesGateway, readWorkload, specOf, titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { suggest } from "#agent/api/schema/suggest.ts";
import type { TargetRef } from "#agent/api/schema/target-refs.ts";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import type { Problem } from "#agent/base/result.ts";
import { compileRate } from "#agent/policy/compile/workloads/rate-limits.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { hasLeases } from "#agent/quota/lease.ts";
import { accountOfGroup } from "#registry/model/group-members.ts";
import type { Candidate } from "./compile-hosts.ts";
import { missingCallTargets, missingPatchTargets } from "./envoy-filter-references.ts";
import { lintGatewayBindings, lintListeners } from "./lint-gateways.ts";
import { KnownNames } from "./review/known-names.ts";

const LABELS_LISTED_MAX = 5;
/** The advice in a warning reads all workloads, so the lint stops after this many. */
const WARNINGS_MAX = 100;

/**
 * Returns warnings for the applied resources, named by `titles`. The candidate is the mesh with
 * those resources applied.
 */
export function lint(titles: readonly string[], candidate: Candidate): Problem[] {
  if (titles.length === 0) return [];
  const { catalog, state } = candidate;
  const lintReferences = referenceLinter(candidate);
  const applied = new Set(titles);
  const all = state.resources.map(({ document }) => document);
  const workloads = all.filter(({ kind }) => kind === "Workload" || kind === "WorkloadEntry");
  const found = catalog.warnings.filter(({ document = "" }) => applied.has(document));
  for (const one of all.filter((document) => applied.has(titleOf(document)))) {
    if (found.length >= WARNINGS_MAX) break;
    found.push(
      ...lintReferences(one),
      ...memberless(one, workloads),
      ...avoidablePlugin(one),
      ...outageEffects(one),
    );
  }
  return found;
}

/** Returns a function that warns about the references of a resource that have no target. */
export function referenceLinter(candidate: Candidate): (document: ResourceDocument) => Problem[] {
  const all = candidate.state.resources.map(({ document }) => document);
  const workloads = all.filter(({ kind }) => kind === "Workload" || kind === "WorkloadEntry");
  const names = new KnownNames(candidate);
  return (document) => [
    ...unmatchedSelector(document, workloads),
    ...unknownTargets(document, all),
    ...lintGatewayBindings(document, all),
    ...lintListeners(document, workloads),
    ...missingPatchTargets(document, candidate, "warning"),
    ...missingCallTargets(document, candidate),
    ...names.lint(document),
  ];
}

/** A mesh-wide plug-in often enforces a rule on other teams, who control their Workloads' labels. */
function avoidablePlugin(document: ResourceDocument): Problem[] {
  if (document.metadata.namespace !== ROOT_NAMESPACE || pluginCodesOf(document).length === 0)
    return [];
  const [path, wanted] = selectorOf(document);
  const reason =
    "selects labels that namespace writers can change: to enforce the plug-in on their Workloads, remove the selector";
  return Object.keys(wanted).length === 0
    ? []
    : [{ document: titleOf(document), path, reason, severity: "warning" }];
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

/** By kind: the consequence when a selector matches no Workload. */
const WITHOUT: { readonly [kind: string]: string } = {
  ServiceEntry: "finds no endpoint",
  Gateway: "is served by no host",
};

function unmatchedSelector(
  document: ResourceDocument,
  workloads: readonly ResourceDocument[],
): Problem[] {
  const [path, wanted] = selectorOf(document);
  if (Object.keys(wanted).length === 0) return [];
  const { namespace } = document.metadata;
  const isGateway = document.kind === "Gateway";
  const isLocal = isKindWith(document.kind, "rootSelector", "namespace");
  const isEverywhere = (namespace === ROOT_NAMESPACE && !isLocal) || isGateway;
  const labels = workloads
    .filter(({ kind }) => kind === "Workload" || document.kind === "ServiceEntry")
    .filter(({ spec }) => !isGateway || (spec as WorkloadSpec).process?.agent === true)
    .filter(({ metadata }) => isEverywhere || metadata.namespace === namespace)
    .map(labelsOf);
  if (labels.some((given) => labelsMatch(wanted, given))) return [];
  const where = isEverywhere ? "" : ` of namespace ${namespace}`;
  const without = WITHOUT[document.kind] ?? "has no effect";
  const what = isGateway ? "Workload with `process: {agent: true}`" : "Workload";
  const reason = `matches no ${what}${where}, so this ${document.kind} ${without}: ${advice(wanted, labels)}`;
  return [{ document: titleOf(document), path, reason, severity: "warning" }];
}

/**
 * Warns about a WorkloadGroup without members. A group's members appear as a Workload with the
 * group's name.
 */
function memberless(document: ResourceDocument, workloads: readonly ResourceDocument[]): Problem[] {
  if (document.kind !== "WorkloadGroup") return [];
  const { namespace, name } = document.metadata;
  const same = workloads.find(
    ({ kind, metadata }) =>
      kind === "Workload" && metadata.namespace === namespace && metadata.name === name,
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

const TARGETS: Readonly<Record<TargetRef["kind"], string>> = {
  Service: "Service of a Workload",
  ServiceEntry: "ServiceEntry with a workloadSelector",
  Gateway: "Gateway of the Gateway API",
  GatewayClass: "GatewayClass of a Gateway",
};

/**
 * Warns about a policy without effect because it targets a service that no Workload backs, or a
 * missing Gateway.
 */
function unknownTargets(
  document: ResourceDocument,
  all: readonly ResourceDocument[],
): readonly Problem[] {
  const { targetRefs = [] } = document.spec as Pick<AuthorizationPolicySpec, "targetRefs">;
  // A BackendTLSPolicy applies at the client, so its target needs no Workload. Its compiler checks it.
  if (targetRefs.length === 0 || document.kind === "BackendTLSPolicy") return [];
  const { namespace } = document.metadata;
  const known = all.flatMap((one) =>
    targetsIn(one).filter(
      ({ kind }) => kind === "GatewayClass" || one.metadata.namespace === namespace,
    ),
  );
  return targetRefs.flatMap(({ kind, name }, i): Problem | readonly Problem[] => {
    const about = { document: titleOf(document), severity: "warning" } as const;
    const isMisplaced = kind === "GatewayClass" && namespace !== ROOT_NAMESPACE;
    if (isMisplaced) {
      const reason = `is GatewayClass, which only policies in namespace ${ROOT_NAMESPACE} can target, so this target has no effect`;
      return { ...about, path: `spec.targetRefs[${i}].kind`, reason };
    }
    const names = known.flatMap((one) => (one.kind === kind ? one.name : []));
    if (names.includes(name)) return [];
    const meant = suggest(name, names);
    const advice = meant === undefined ? "" : `: did you mean \`${meant}\`?`;
    const where = kind === "GatewayClass" ? "" : ` in namespace ${namespace}`;
    const reason = `is not a ${TARGETS[kind]}${where}, so this target has no effect${advice}`;
    return { ...about, path: `spec.targetRefs[${i}].name`, reason };
  });
}

/** Possible targets of policies. */
function targetsIn(document: ResourceDocument): readonly Pick<TargetRef, "kind" | "name">[] {
  const { metadata, spec } = document;
  switch (kindOf(document)) {
    case "Workload":
      return ((spec as WorkloadSpec).services ?? []).map(({ name }) => ({ kind: "Service", name }));
    case "ServiceEntry": {
      const isPicking = (spec as ServiceEntrySpec).workloadSelector !== undefined;
      return isPicking ? [{ kind: "ServiceEntry", name: metadata.name }] : [];
    }
    case "KubernetesGateway":
      return [
        { kind: "Gateway", name: metadata.name },
        { kind: "GatewayClass", name: readKubernetesGateway(document).gatewayClassName },
      ];
    default:
      return [];
  }
}

/** The selector's field path and labels. No labels: the document does not select by label. */
function selectorOf({ kind, spec }: ResourceDocument): readonly [path: string, wanted: Labels] {
  const { selector, workloadSelector } = spec as {
    readonly selector?: { readonly matchLabels?: Labels };
    readonly workloadSelector?: { readonly labels?: Labels; readonly matchLabels?: Labels };
  };
  if (kind === "Gateway") return ["spec.selector", (selector as Labels | undefined) ?? {}];
  if (kind === "DestinationRule")
    return ["spec.workloadSelector.matchLabels", workloadSelector?.matchLabels ?? {}];
  return kind === "ServiceEntry" || kind === "Sidecar" || kind === "EnvoyFilter"
    ? ["spec.workloadSelector.labels", workloadSelector?.labels ?? {}]
    : ["spec.selector.matchLabels", selector?.matchLabels ?? {}];
}

/** A WorkloadEntry also has labels in its spec. */
const labelsOf = ({ metadata, spec }: ResourceDocument): Labels => ({
  ...metadata.labels,
  ...(spec as { readonly labels?: Labels }).labels,
});

function advice(wanted: Labels, labels: readonly Labels[]): string {
  const known = [...new Set(labels.flatMap(pairsOf))].sort();
  if (known.length === 0)
    return "no Workload there has labels; write them in its `metadata.labels`";
  const unknown = pairsOf(wanted)
    .filter((pair) => !known.includes(pair))
    .slice(0, LABELS_LISTED_MAX);
  const meant = unknown.flatMap((pair) => suggest(pair, known) ?? []);
  if (meant.length > 0) return `did you mean \`${meant.join(", ")}\`?`;
  const more = known.length > LABELS_LISTED_MAX ? " and others" : "";
  return `labels there are ${known.slice(0, LABELS_LISTED_MAX).join(", ")}${more}`;
}

const pairsOf = (labels: Labels): string[] =>
  Object.entries(labels).map(([name, value]) => `${name}: ${value}`);
