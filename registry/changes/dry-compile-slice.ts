// Computes the slice of the mesh that a change can affect, so that the dry compile can skip the
// rest. Rules refer to services and to each other by name. Every string in a rule that could be
// such a name is followed, so the slice errs on the large side. A change that can affect all
// services has no slice.

import { kindOf, kindsWith } from "#agent/api/kinds.ts";
import { canonicalJson, readWorkload, titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE, WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogService } from "#agent/api/session/session.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";
import type { Publication, ScopedUnit } from "#registry/model/units.ts";
import {
  hostsIn,
  isDelegate,
  isParent,
  labelOf,
  mentions,
  nameOf,
  referencedNames,
  withDelegates,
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

export interface Slice {
  /** Hosts that represent all hosts. */
  readonly hosts: readonly string[];
  hasService(service: CatalogService): boolean;
  /** Filters the documents that all hosts receive down to those in the slice. */
  sharedOf(all: readonly ResourceDocument[]): ResourceDocument[];
  /**
   * Filters one host's documents, dropping policies whose selectors match none of its Workloads.
   */
  documentsOf(host: string, all: readonly ResourceDocument[]): ResourceDocument[];
}

export interface SliceInput {
  /** The config units that differ, in both their old and new form. */
  readonly changed: readonly ScopedUnit[];
  readonly before: Publication;
  readonly after: Publication;
  readonly services: readonly CatalogService[];
  /** The hosts that a full dry compile would use. */
  readonly sample: readonly string[];
  readonly hostsMax: number;
}

/** Computes the slice. Undefined: the change can affect all services. */
export function sliceOf(input: SliceInput): Slice | undefined {
  const { changed, after } = input;
  const documents = changed.flatMap(({ resource }) => resource ?? []);
  if (changed.some(({ isSettings }) => isSettings) || documents.some(affectsAll)) return undefined;
  const workloads = documents.filter(({ kind }) => kind === "Workload");
  const routing = after.resources.filter(({ kind }) => ROUTING_KINDS.has(kind));
  // A namespace's private rules are compiled for the first time when it gets its first host.
  const entered = new Set(
    workloads.map(namespaceOf).filter((one) => after.runs(one) && !input.before.runs(one)),
  );
  const awakened = after.resources.filter((one) => entered.has(namespaceOf(one)));
  if (awakened.some(affectsAll)) return undefined;
  const seeds = [...documents, ...awakened];
  const { labels, hosts, rules } = findAffected(input, seeds, routing);
  const mentioned = new Set([...labels, ...[...hosts].map(labelOf)]);
  // Compare by title, because each version has its own objects for the same resources.
  const byName = Map.groupBy([...seeds, ...rules], ({ metadata }) => metadata.name);
  const isAmong = (one: ResourceDocument): boolean =>
    byName.get(one.metadata.name)?.some((it) => titleOf(it) === titleOf(one)) === true;
  return {
    hosts: hostsOf(input, documents, rules),
    hasService: ({ host }) => hosts.has(host) || (labels.size > 0 && labels.has(labelOf(host))),
    sharedOf: (all) =>
      withDelegates(
        all.filter(
          (one) => !ROUTING_KINDS.has(one.kind) || mentions(one, mentioned) || isAmong(one),
        ),
        all,
      ),
    documentsOf: (host, all) => {
      // Use the same policies before and after the change, so that an old warning does not look
      // new.
      const local = [...input.before.workloadsOn(host), ...after.workloadsOn(host)];
      // Policies without a selector can conflict even on a host without Workloads.
      const labelSets = [{}, ...local.map(labelsOf)];
      return all.filter(
        (one) =>
          !POLICY_KINDS.has(one.kind) || labelSets.some((it) => selects(one, it)) || isAmong(one),
      );
    },
  };
}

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

/** A catalog keeps its list of services while only endpoints change. */
const labelsOfServices = new WeakMap<readonly CatalogService[], ReadonlySet<string>>();

function findAffected(
  { changed, after, services }: SliceInput,
  seeds: readonly ResourceDocument[],
  routing: readonly ResourceDocument[],
): Affected {
  const known =
    labelsOfServices.get(services) ?? new Set(services.map(({ host }) => labelOf(host)));
  labelsOfServices.set(services, known);
  const named = new Set(after.resources.filter(({ kind }) => NAMED.has(kind)).map(nameOf));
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
    ...allNames(seedRules).filter((name) => known.has(name) || named.has(name)),
  ];
  const names = new Set([...[...hosts].map(labelOf), ...sought]);
  const direct = routing.filter((one) => isWide(one) || mentions(one, names));
  // A delegate has no hosts, so the compiler reaches its routes only through its parents.
  const delegates = new Set(direct.filter(isDelegate).map(nameOf));
  const parents = routing.filter((one) => isParent(one) && mentions(one, delegates));
  const rules = withDelegates([...direct, ...parents], routing);
  const reached = [...sought, ...allNames(rules)].filter((name) => known.has(name));
  // Some warnings concern a whole namespace. Including one unchanged service from it shows that
  // they are not new.
  const spaces = new Set(
    services.filter(({ host }) => hosts.has(host)).map((one) => one.namespace),
  );
  const witnesses = services
    .filter(({ host, namespace }) => !hosts.has(host) && spaces.delete(namespace))
    .map(({ host }) => host);
  return {
    labels: new Set([...renamed.map(labelOf), ...reached]),
    hosts: new Set([...hosts, ...witnesses]),
    rules: new Set(rules),
  };
}

/** Picks one host from each group of hosts that the change affects in the same way. */
function hostsOf(
  { before, after, sample, hostsMax }: SliceInput,
  documents: readonly ResourceDocument[],
  rules: ReadonlySet<ResourceDocument>,
): string[] {
  const distinct = (hosts: readonly string[], shapeOf: (workload: ResourceDocument) => string) => {
    const shape = (host: string) =>
      [...new Set(after.workloadsOn(host).map(shapeOf))].filter(Boolean).sort().join();
    return [...Map.groupBy(hosts, shape).values()]
      .slice(0, hostsMax)
      .flatMap(([first]) => first ?? []);
  };
  const named = documents.flatMap((one) =>
    one.kind === "Workload" ? readWorkload(one).hosts : [],
  );
  const moved = [...new Set(named)].filter(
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
  const suspect = moved.filter((host) => isLikelyRejected(after.workloadsOn(host)));
  const all = [
    ...distinct(suspect, titleOf),
    ...suspect.filter((host) => sample.includes(host)),
    ...distinct(moved, titleOf),
    ...distinct(sample, roleOf),
  ];
  return [...new Set(all)];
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

export const isGateway = (workload: ResourceDocument): boolean =>
  readWorkload(workload).process.agent === true;

function selects({ spec }: ResourceDocument, labels: Labels): boolean {
  const { selector } = spec as { readonly selector?: { readonly matchLabels?: Labels } };
  return labelsMatch(selector?.matchLabels ?? {}, labels);
}

const appliesTo = (policy: ResourceDocument, workload: ResourceDocument): boolean =>
  [namespaceOf(workload), ROOT_NAMESPACE].includes(namespaceOf(policy)) &&
  selects(policy, labelsOf(workload));

/** True if the rule names services by wildcard, or selects endpoints or clients by label. */
export const isWide = (rule: ResourceDocument): boolean =>
  (rule.spec as { readonly workloadSelector?: unknown }).workloadSelector !== undefined ||
  hostsIn(rule).some((one) => one.includes("*"));

const labelsOf = ({ metadata }: ResourceDocument): Labels => metadata.labels ?? {};
const namespaceOf = ({ metadata }: ResourceDocument): string => metadata.namespace;
