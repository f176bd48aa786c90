// Finds resources in a version without a pass over all of them. A version's *rules* are its policies,
// routes and DestinationRules, and its *base* is the rest. Most changes edit only rules, and then
// every result that depends only on the base stays valid.
import { isKindWith, kindOf } from "#agent/api/kinds.ts";
import { readWorkload, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogService } from "#agent/api/session/session.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";
import { filterer, indexer, mapper, memo } from "./incremental.ts";

type Documents = readonly ResourceDocument[];
type Row = { readonly document: ResourceDocument };

/** With more names, one pass over all documents is cheaper than the lookups. */
const LOOKUPS_MAX = 64;

/** The same array for the same rows. The other functions rely on that. */
export const documentsOf = mapper(({ document }: Row) => document);

export const isRoute = (document: ResourceDocument): boolean =>
  document.kind === "VirtualService" || isKindWith(kindOf(document), "appliesTo", "parentRefs");

export const isPolicy = (document: ResourceDocument): boolean =>
  isKindWith(kindOf(document), "appliesTo", "workloads");

/** True for the kinds that apply to the services they name. */
export const isRouting = (document: ResourceDocument): boolean =>
  isRoute(document) || isKindWith(kindOf(document), "appliesTo", "services");

export const isBase = (document: ResourceDocument): boolean =>
  !isPolicy(document) && !isRoute(document) && document.kind !== "DestinationRule";

export const baseOf = filterer(isBase);
export const policiesOf = filterer(isPolicy);
export const routingOf = filterer(isRouting);

const baseRows = filterer(({ document }: Row) => isBase(document));
export const baseRowsOf = <R extends Row>(rows: readonly R[]) => baseRows(rows) as readonly R[];

const byKind = indexer((document: ResourceDocument) => [kindOf(document)]);
const byName = indexer(({ metadata }: ResourceDocument) => [metadata.name]);
const byNamespace = indexer(({ metadata }: ResourceDocument) => [metadata.namespace]);

export const ofKind = (documents: Documents, kind: string): Documents => byKind(documents)(kind);

export const inNamespace = (documents: Documents, namespace: string): Documents =>
  byNamespace(documents)(namespace);

/** In the order of `documents`. */
export function withNames(documents: Documents, names: ReadonlySet<string>): Documents {
  if (names.size > LOOKUPS_MAX) return documents.filter(({ metadata }) => names.has(metadata.name));
  const found = [...names].flatMap(byName(documents));
  if (names.size < 2) return found;
  const wanted = new Set(found);
  return found.length > LOOKUPS_MAX
    ? documents.filter((one) => wanted.has(one))
    : found.sort((a, b) => documents.indexOf(a) - documents.indexOf(b));
}

/** In the order of `documents`. */
export function withTitles(documents: Documents, titles: ReadonlySet<string>): Documents {
  const names = new Set(titles.values().map((title) => title.slice(title.indexOf("/") + 1)));
  return withNames(documents, names).filter((one) => titles.has(titleOf(one)));
}

const byLabel = indexer((workload: ResourceDocument) => {
  const { namespace, labels = {} } = workload.metadata;
  return new Set([
    ...Object.entries(labels).map(([name, value]) => `${namespace} ${name}=${value}`),
    ...(readWorkload(workload).services ?? []).map(({ name }) => `${namespace} ${name}`),
  ]);
});

/** The Workloads of the namespace that have all these labels. Without a label, there are none. */
export function labelled(workloads: Documents, namespace: string, labels: Labels): Documents {
  const [rarest = []] = Object.entries(labels)
    .map(([name, value]) => byLabel(workloads)(`${namespace} ${name}=${value}`))
    .sort((a, b) => a.length - b.length);
  return rarest.filter(({ metadata }) => labelsMatch(labels, metadata.labels ?? {}));
}

/** The Workloads that declare a service of the namespace. */
export const backing = (workloads: Documents, namespace: string, service: string): Documents =>
  byLabel(workloads)(`${namespace} ${service}`);

export const resolverOf = memo((services: readonly CatalogService[]) => new HostResolver(services));
