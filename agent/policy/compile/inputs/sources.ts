// Groups the resources of a compile by kind and sorts them by precedence. Also defines the list
// that collects compile problems.

import { KIND_NAMES, KINDS, type Kind, type KindWith, kindOf } from "#agent/api/kinds.ts";
import type { DestinationRuleSpec } from "#agent/api/networking/destination-rule.ts";
import { type SpecOfKind, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { closedFor, failClosedForm } from "#agent/policy/fail-closed/closed-form.ts";
import { type WholeVirtualService, withDelegates } from "./delegates.ts";
import { type WholeGateway, withListenerSets } from "./listener-sets.ts";
import { namespaceLabels } from "./namespace-selector.ts";
import type { ProblemList, Rule } from "./rule.ts";

type ExtensionKind = "TrafficExtension" | "WasmPlugin";
type RulesByKind = { readonly [K in Kind]: readonly Rule<SpecOfKind[K]>[] };

/**
 * The compiler's input. ListenerSets are merged into their Gateways, and delegates into their
 * VirtualServices. Kinds that only the server reads are left out.
 */
export type Sources = Omit<
  RulesByKind,
  | "VirtualService"
  | "KubernetesGateway"
  | "ListenerSet"
  | ExtensionKind
  | KindWith<"sentTo", "none">
> & {
  /** With the WasmPlugins, because both kinds share one order. */
  readonly TrafficExtension: readonly Rule<SpecOfKind[ExtensionKind]>[];
  readonly VirtualService: readonly Rule<WholeVirtualService>[];
  readonly KubernetesGateway: readonly Rule<WholeGateway>[];
};
export type DestinationRule = Rule<DestinationRuleSpec>;

/**
 * Sorts by Istio's precedence: oldest first, then by name and namespace. A resource without a
 * timestamp counts as oldest.
 */
export function sortSources(
  resources: readonly ResourceDocument[],
  problems: ProblemList,
): Sources {
  const inOrder = [...resources].sort(byAge).flatMap((doc) => enforceable(doc, problems));
  const byKind = Map.groupBy(inOrder, (doc) =>
    doc.kind === "WasmPlugin" ? "TrafficExtension" : kindOf(doc),
  );
  const { ListenerSet, ...rules } = Object.fromEntries(
    KIND_NAMES.map((kind) => [kind, rulesOf(kind, byKind.get(kind) ?? [])]),
  ) as unknown as RulesByKind;
  return {
    ...rules,
    VirtualService: withDelegates(rules.VirtualService, problems),
    KubernetesGateway: withListenerSets(
      rules.KubernetesGateway,
      ListenerSet,
      namespaceLabels(rules.Namespace),
      problems,
    ),
  };
}

function rulesOf(kind: Kind, documents: ResourceDocument[]): Rule<unknown>[] {
  if (KINDS[kind].appliesTo === "parentRefs" || kind === "ListenerSet")
    documents.sort(byAgeAndNamespace);
  return documents.map((doc) => ({
    name: doc.metadata.name,
    namespace: doc.metadata.namespace,
    labels: doc.metadata.labels ?? {},
    annotations: doc.metadata.annotations,
    title: titleOf(doc),
    spec: doc.spec,
    ...(doc.status === undefined ? {} : { status: doc.status }),
    ...(closedFor(doc).length === 0 ? {} : { isFailClosed: true as const }),
  }));
}

export const byAge = (
  { metadata: a }: ResourceDocument,
  { metadata: b }: ResourceDocument,
): number =>
  compareText(a.creationTimestamp ?? "", b.creationTimestamp ?? "") ||
  compareText(a.name, b.name) ||
  compareText(a.namespace, b.namespace);

/** The Gateway API's precedence, which compares the namespace before the name. */
const byAgeAndNamespace = (a: ResourceDocument, b: ResourceDocument): number =>
  compareText(a.metadata.creationTimestamp ?? "", b.metadata.creationTimestamp ?? "") ||
  compareText(a.metadata.namespace, b.metadata.namespace) ||
  compareText(a.metadata.name, b.metadata.name);

/** Avoids localeCompare, because hosts with different locales must agree. */
const compareText = (a: string, b: string): number => (a < b ? -1 : a > b ? 1 : 0);

/** The server sorts the same documents for each change. */
const supported = new WeakSet<ResourceDocument>();

/**
 * Replaces a document that has unsupported fields with its fail-closed form, so that the rest of
 * the version can be served. A server that has the agent's capabilities has already done this.
 */
function enforceable(
  doc: ResourceDocument,
  problems: ProblemList,
): ResourceDocument | readonly ResourceDocument[] {
  if (supported.has(doc)) return doc;
  const { document = [], unknown } = failClosedForm(doc);
  const parts = unknown.length > 0 ? unknown : closedFor(doc);
  if (parts.length > 0) problems.closed(titleOf(doc), parts);
  else supported.add(doc);
  return document;
}
