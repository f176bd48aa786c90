// Finds the services and rules that the compiler needs for some services, without a pass over the
// mesh. A service stands for all with the first label of its host, so that a name resolves in the
// part as it does in the whole. A part may be too large but never too small.

import { readServiceEntry } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogService } from "#agent/api/session/session.ts";
import type { CompileInput } from "#agent/policy/compile/compile.ts";
import { reachOf } from "#agent/policy/compile/unit-reach.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import {
  documentsOf,
  isRoute,
  isRouting,
  ofKind,
  routingOf,
} from "#registry/model/document-index.ts";
import { filterer, indexer, memo } from "#registry/model/incremental.ts";
import type { MeshState } from "#registry/store/store.ts";
import {
  GATEWAYS,
  hostsIn,
  isDelegate,
  isGateway,
  isParent,
  isWide,
  labelOf,
  nameOf,
  referencedNames,
} from "./rule-references.ts";

export type Part = Pick<CompileInput, "resources" | "services">;
type Version = { readonly state: MeshState; readonly catalog: CatalogView };

/** Keys that no DNS label can collide with. */
const WIDE = "/wide";
const AT_GATEWAYS = "/at-gateways";
const parentsKey = (delegate: string): string => `/parents ${delegate}`;

/**
 * The part for calls to the services with these labels. `local` holds the host's other resources, such
 * as its Workloads and policies.
 */
export const partOf = (
  { state, catalog }: Version,
  local: readonly ResourceDocument[],
  labels: Iterable<string>,
): Part => partIn(documentsOf(state.resources), catalog, local, labels);

export function partIn(
  documents: readonly ResourceDocument[],
  catalog: Pick<CatalogView, "services" | "endpoints">,
  local: readonly ResourceDocument[],
  labels: Iterable<string>,
): Part {
  const routing = routingOf(documents);
  const hasGateway = local.some((one) => one.kind === "Workload" && isGateway(one));
  // A gateway with AUTO_PASSTHROUGH serves services that no resource names.
  if (hasGateway && local.some((one) => referencedNames(one).has("auto_passthrough")))
    return { resources: [...local, ...routing], services: catalog.services };
  const rulesFor = bySubject(routing);
  const resources = new Set(local);
  // A route's destination needs its rules, but not its own routes. True: calls may start at the label.
  const reached = new Map<string, boolean>();
  const reach = (label: string, isCalled: boolean): void => {
    if (reached.get(label) === true || reached.get(label) === isCalled) return;
    reached.set(label, isCalled);
    for (const rule of rulesFor(label))
      if (isCalled || !isRoute(rule) || isDelegate(rule)) resources.add(rule);
  };
  for (const label of [...labels, WIDE, ...(hasGateway ? [AT_GATEWAYS] : [])]) reach(label, true);
  for (const label of selectedServices(
    selectingIn(ofKind(documents, "ServiceEntry")),
    catalog.endpoints,
  ))
    reach(label, false);
  for (const document of resources) {
    for (const label of referencedNames(document)) reach(label, false);
    if (!isRoute(document)) continue;
    for (const label of subjectsOf(document, hasGateway)) reach(label, true);
    if (isDelegate(document)) reach(parentsKey(nameOf(document)), true);
  }
  return { resources: [...resources], services: servicesLabelled(catalog, reached.keys()) };
}

/** Labels whose parts together have every service and rule of `whole`. */
export const labelsIn = ({ services, resources }: Part): string[] => [
  ...new Set([
    ...services.map(({ host }) => labelOf(host)),
    ...resources.filter(isRouting).map(nameOf),
  ]),
];

const byLabel = indexer(({ host }: CatalogService) => [labelOf(host)]);

/** In the catalog's order. */
export const servicesLabelled = (
  { services }: Pick<CatalogView, "services">,
  labels: Iterable<string>,
): CatalogService[] =>
  [...labels].flatMap(byLabel(services)).sort((a, b) => (a.host < b.host ? -1 : 1));

/** The labels of the services or Gateways whose calls a route takes. Routes for one of them compete. */
function subjectsOf(route: ResourceDocument, withGateways: boolean): string[] {
  const { parentRefs = [] } = route.spec as {
    readonly parentRefs?: { kind?: string; name: string }[];
  };
  const parents = parentRefs.filter(({ kind }) => withGateways || kind?.startsWith("Service"));
  return [...hostsIn(route), ...parents.map(({ name }) => name)].map(labelOf);
}

const bySubject = indexer((rule: ResourceDocument) => {
  const subjects = subjectsOf(rule, true);
  const hasSubjects = isRoute(rule) || hostsIn(rule).length > 0;
  const keys = new Set(hasSubjects ? [nameOf(rule), ...subjects] : referencedNames(rule));
  if (isWide(rule)) keys.add(WIDE);
  if (isParent(rule)) for (const name of referencedNames(rule)) keys.add(parentsKey(name));
  if (!isRoute(rule)) return keys;
  const isBound =
    referencedNames(rule).has(GATEWAYS) || subjectsOf(rule, false).length < subjects.length;
  return isBound ? keys.add(AT_GATEWAYS) : keys;
});

const selectingIn = filterer(isWide);

/** A ServiceEntry with a selector picks its endpoints from those of all services. */
const selectedServices = memo(
  (entries: readonly ResourceDocument[], all: CatalogView["endpoints"]) => {
    const selectors = entries.flatMap((entry) => {
      const { workloadSelector } = readServiceEntry(entry);
      return workloadSelector ? { ...entry.metadata, labels: workloadSelector.labels ?? {} } : [];
    });
    const context = { servesGateways: false, selectors };
    return (selectors.length === 0 ? [] : [...all]).flatMap(([service, endpoints]) =>
      reachOf({ is: "endpoints", service, endpoints }, context).is === "core"
        ? labelOf(service)
        : [],
    );
  },
);
