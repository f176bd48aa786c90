// Computes the slice of the mesh that a change can affect, so that the dry compile can skip the
// rest. Rules refer to services and to each other by name. Every string in a rule that could be
// such a name is followed, so the slice errs on the large side. A change that can affect all
// services has no slice.

import { kindOf, kindsWith } from "#agent/api/kinds.ts";
import { networkOf } from "#agent/api/networks.ts";
import { canonicalJson, readWorkload, titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE, WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogService } from "#agent/api/session/session.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";
import {
  documentsOf,
  inNamespace,
  isPolicy,
  isRouting,
  routingOf,
  withTitles,
} from "#registry/model/document-index.ts";
import { indexer, memo } from "#registry/model/incremental.ts";
import type { Publication, ScopedUnit } from "#registry/model/units.ts";
import { type Part, type partOf, servicesLabelled } from "./mesh-parts.ts";
import {
  hostsIn,
  isDelegate,
  isGateway,
  isParent,
  isWide,
  labelOf,
  nameOf,
  referencedNames,
} from "./rule-references.ts";

/** Kinds that apply to the services they name. */
export const ROUTING_KINDS: ReadonlySet<string> = new Set(
  kindsWith("appliesTo", "services", "parentRefs"),
);
/** Kinds that apply to the Workloads they select. */
export const POLICY_KINDS: ReadonlySet<string> = new Set(kindsWith("appliesTo", "workloads"));
/** Kinds that agents receive only as Workloads or as endpoints. */
const MEMBERS: ReadonlySet<string> = new Set(kindsWith("appliesTo", "endpoints"));
/** Kinds, other than services, that rules refer to by name. */
const NAMED: ReadonlySet<string> = new Set(kindsWith("isReferenced", true));
/** A change of more units is compiled with the whole mesh. */
const CHANGED_UNITS_MAX = 1_000;
/** A key that no DNS label can collide with. */
const WIDE = "/wide";

const byMention = indexer((rule: ResourceDocument) => [
  ...referencedNames(rule),
  ...(isWide(rule) ? [WIDE] : []),
]);
const namedByLabel = indexer((one: ResourceDocument) => (NAMED.has(one.kind) ? [nameOf(one)] : []));
const servicesByNamespace = indexer(({ namespace }: CatalogService) => [namespace]);

/** Returns a function that finds the version's rules with any of some names. */
function mentionsIn({ state }: Version) {
  const lookup = byMention(routingOf(documentsOf(state.resources)));
  return (names: Iterable<string>) => [...new Set([...names].flatMap(lookup))];
}

/** `some` and the delegates that they name. */
function withDelegates(some: readonly ResourceDocument[], version: Version): ResourceDocument[] {
  const names = some.filter(isParent).flatMap((one) => [...referencedNames(one)]);
  const named = names.flatMap(namedByLabel(documentsOf(version.state.resources)));
  return [...new Set([...some, ...named.filter(isDelegate)])];
}

type Version = Parameters<typeof partOf>[0] & { readonly publication: Publication };

export interface Slice {
  /** Hosts that represent all hosts. */
  readonly hosts: readonly string[];
  /** The host's services and resources that are in the slice. */
  partFor(version: Version, host: string): Part;
}

export interface SliceInput {
  /** The config units that differ, in both their old and new form. */
  readonly changed: readonly ScopedUnit[];
  readonly before: Publication;
  readonly after: Version;
  /** The hosts that a full dry compile would use. */
  readonly sample: readonly string[];
  readonly hostsMax: number;
}

/** Computes the slice. Undefined: the change can affect all services. */
export function sliceOf(input: SliceInput): Slice | undefined {
  const { changed, before } = input;
  const after = input.after.publication;
  if (changed.length > CHANGED_UNITS_MAX) return undefined;
  const documents = changed.flatMap(({ resource }) => resource ?? []);
  if (changed.some(({ isSettings }) => isSettings) || documents.some(affectsAll)) return undefined;
  const spaces = new Set(documents.filter(({ kind }) => kind === "Workload").map(namespaceOf));
  // A namespace's private rules are compiled for the first time when it gets its first host.
  const awakened = [...spaces]
    .filter((one) => after.runs(one) && !before.runs(one))
    .flatMap((one) => inNamespace(documentsOf(input.after.state.resources), one));
  if (awakened.some(affectsAll)) return undefined;
  const seeds = [...documents, ...awakened];
  const { labels, hosts, rules } = findAffected(input, seeds);
  const mentioned = new Set([...labels, ...[...hosts].map(labelOf)]);
  // Compare by title, because each version has its own objects for the same resources.
  const titles = new Set([...seeds, ...rules].map(titleOf));
  const { compiled, named, roleOf } = hostsOf(input, documents, rules);
  const sharedOf = memo((version: Version): Part => {
    const among = withTitles(documentsOf(version.state.resources), titles).filter(isRouting);
    return {
      resources: withDelegates([...mentionsIn(version)(mentioned), ...among], version),
      services: servicesLabelled(version.catalog, mentioned).filter(
        ({ host }) => hosts.has(host) || labels.has(labelOf(host)),
      ),
    };
  });
  return {
    hosts: compiled,
    partFor: (version, host) => {
      // Use the same Workloads and policies before and after the change, so that an old warning does
      // not look new. One Workload represents those with its role, unless the host's Workloads change.
      const all = after.workloadsOn(host);
      const isWhole = named.has(host);
      const local = isWhole ? [...before.workloadsOn(host), ...all] : representatives(all, roleOf);
      // Policies without a selector can conflict even on a host without Workloads.
      const labelSets = [{}, ...local.map(labelsOf)];
      const own = version.publication.withoutRoutingFor(host).filter((one) => {
        if (one.kind === "Workload") return isWhole || local.some((it) => isNamesake(it, one));
        return (
          !POLICY_KINDS.has(one.kind) ||
          labelSets.some((it) => selects(one, it)) ||
          titles.has(titleOf(one))
        );
      });
      const { resources, services } = sharedOf(version);
      return { resources: [...own, ...resources], services };
    },
  };
}

const isNamesake = (
  { metadata: a }: ResourceDocument,
  { metadata: b }: ResourceDocument,
): boolean => a.name === b.name && a.namespace === b.namespace;

/** One Workload of each role, and those that name the host's network. */
export const representatives = (
  workloads: readonly ResourceDocument[],
  roleOf: (workload: ResourceDocument) => string,
): ResourceDocument[] => [
  ...new Map(workloads.map((one) => [`${roleOf(one)} ${networkOf(labelsOf(one))}`, one])).values(),
];

function affectsAll(document: ResourceDocument): boolean {
  const kind = kindOf(document);
  if (kind === "Workload") return isGateway(document);
  return ROUTING_KINDS.has(kind) ? isWide(document) : !POLICY_KINDS.has(kind) && !MEMBERS.has(kind);
}

interface Affected {
  /** The slice includes all services with these first labels. */
  readonly labels: ReadonlySet<string>;
  /** Further services, excluding same-named ones in other namespaces. */
  readonly hosts: ReadonlySet<string>;
  /** The rules that the change can affect. */
  readonly rules: ReadonlySet<ResourceDocument>;
}

function findAffected(
  { changed, after }: SliceInput,
  seeds: readonly ResourceDocument[],
): Affected {
  const { catalog, state } = after;
  const isKnown = (name: string): boolean => servicesLabelled(catalog, [name]).length > 0;
  const named = namedByLabel(documentsOf(state.resources));
  const mentioning = mentionsIn(after);
  const allNames = (some: readonly ResourceDocument[]) =>
    some.flatMap((one) => [...referencedNames(one)]);
  const hosts = new Set(changed.flatMap(({ service }) => service ?? []));
  // A service's name and ports can affect same-named services. Its endpoints cannot.
  const renamed = changed.flatMap((one) => (one.endpoints ? [] : (one.service ?? [])));
  const seedRules = seeds.filter(({ kind }) => ROUTING_KINDS.has(kind) || POLICY_KINDS.has(kind));
  const sought = [
    ...seedRules.map(nameOf),
    // Two rules can contend for a host that is no service, such as a gateway's.
    ...seedRules.flatMap(hostsIn).map(labelOf),
    ...allNames(seedRules).filter((name) => isKnown(name) || named(name).length > 0),
  ];
  const names = new Set([...[...hosts].map(labelOf), ...sought]);
  const direct = mentioning([WIDE, ...names]);
  // A delegate has no hosts, so the compiler reaches its routes only through its parents.
  const delegates = new Set(direct.filter(isDelegate).map(nameOf));
  const parents = mentioning(delegates).filter(isParent);
  const rules = withDelegates([...direct, ...parents], after);
  const reached = [...sought, ...allNames(rules)].filter(isKnown);
  // Some warnings concern a whole namespace. Including one unchanged service from it shows that
  // they are not new.
  const own = servicesLabelled(catalog, new Set([...hosts].map(labelOf))).filter(({ host }) =>
    hosts.has(host),
  );
  const witnesses = [...new Set(own.map((one) => one.namespace))].flatMap(
    (namespace) =>
      servicesByNamespace(catalog.services)(namespace).find(({ host }) => !hosts.has(host))?.host ??
      [],
  );
  return {
    labels: new Set([...renamed.map(labelOf), ...reached]),
    hosts: new Set([...hosts, ...witnesses]),
    rules: new Set(rules),
  };
}

/** Picks one host from each group of hosts that the change affects in the same way. */
function hostsOf(
  { changed, before, after: { publication: after }, sample, hostsMax }: SliceInput,
  documents: readonly ResourceDocument[],
  rules: ReadonlySet<ResourceDocument>,
) {
  const distinct = (hosts: readonly string[], shapeOf: (workload: ResourceDocument) => string) => {
    const shape = (host: string) =>
      [...new Set(after.workloadsOn(host).map(shapeOf))].filter(Boolean).sort().join();
    return [...Map.groupBy(hosts, shape).values()]
      .slice(0, hostsMax)
      .flatMap(([first]) => first ?? []);
  };
  const named = new Set(
    documents.flatMap((one) => (one.kind === "Workload" ? readWorkload(one).hosts : [])),
  );
  const moved = [...named].filter(
    (host) => !isSameJson(withoutHosts(before, host), withoutHosts(after, host)),
  );
  const policies = documents.filter(({ kind }) => POLICY_KINDS.has(kind));
  const spaces = new Set([
    ...[...rules].flatMap((one) => [namespaceOf(one), ...referencedNames(one)]),
    // A policy that selects no Workload is still compiled on the hosts of its namespace.
    ...policies.map(namespaceOf),
  ]);
  const hasSelectors = [...rules].some(({ spec }) =>
    Object.hasOwn(spec as object, "workloadSelector"),
  );
  const roleOf = (workload: ResourceDocument): string => {
    const isSeen = spaces.has(namespaceOf(workload));
    if (isGateway(workload) || (isSeen && hasSelectors)) return titleOf(workload);
    if (policies.some((one) => appliesTo(one, workload))) return titleOf(workload);
    return isSeen ? namespaceOf(workload) : "";
  };
  const selected = changed.flatMap(({ resource, scope }) =>
    resource && isPolicy(resource) && scope.is === "hosts" ? [...scope.hosts] : [],
  );
  // Only its own hosts receive a policy that selects Workloads.
  const isNarrow =
    changed.length > 0 &&
    changed.every(({ resource, scope }) => resource && isPolicy(resource) && scope.is === "hosts");
  const suspect = moved.filter((host) => isLikelyRejected(after.workloadsOn(host)));
  const all = [
    ...distinct(suspect, titleOf),
    ...suspect.filter((host) => sample.includes(host)),
    ...distinct(moved, titleOf),
    ...distinct([...selected.slice(0, hostsMax), ...(isNarrow ? [] : sample)], roleOf),
  ];
  return { compiled: [...new Set(all)], named, roleOf };
}

/** Ignores `hosts`, because a Workload that gains a host is unchanged on its existing hosts. */
const withoutHosts = (publication: Publication, host: string) =>
  publication.workloadsOn(host).map((one) => [one.metadata, { ...readWorkload(one), hosts: [] }]);

/**
 * Too many Workloads, or two for the same process. The compiler will probably reject these, so such
 * a host is compiled first.
 */
const isLikelyRejected = (workloads: readonly ResourceDocument[]): boolean =>
  workloads.length > WORKLOADS_PER_HOST_MAX ||
  new Set(workloads.map((one) => canonicalJson(readWorkload(one).process))).size < workloads.length;

export function selects({ spec }: ResourceDocument, labels: Labels): boolean {
  const { selector } = spec as { readonly selector?: { readonly matchLabels?: Labels } };
  return labelsMatch(selector?.matchLabels ?? {}, labels);
}

const appliesTo = (policy: ResourceDocument, workload: ResourceDocument): boolean =>
  [namespaceOf(workload), ROOT_NAMESPACE].includes(namespaceOf(policy)) &&
  selects(policy, labelsOf(workload));

const labelsOf = ({ metadata }: ResourceDocument): Labels => metadata.labels ?? {};
const namespaceOf = ({ metadata }: ResourceDocument): string => metadata.namespace;
