// The part of a mesh that a change can affect, so that the trial compile need not cover the rest.
// Rules find services and each other by name. The slice follows every word of a rule that could be such a name, and so errs towards too much.
// A change that can affect all services has no slice.

import { canonicalJson, kindOf, readWorkload, titleOf } from "../../agent/api/resource.ts";
import {
  OUTBOUND_PORT_FIRST,
  OUTBOUND_PORT_LAST,
  ROOT_NAMESPACE,
} from "../../agent/api/schema/constants.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { CatalogService } from "../../agent/api/session/session.ts";
import { isSameJson } from "../../agent/base/same-json.ts";
import { type Labels, labelsMatch } from "../../agent/policy/match/labels.ts";
import type { Publication, ScopedUnit } from "../model/units.ts";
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
export const ROUTING_KINDS: ReadonlySet<string> = new Set([
  ...["VirtualService", "DestinationRule", "ServiceEntry", "Rollout", "BackendTLSPolicy"],
  ...["HTTPRoute", "GRPCRoute", "TCPRoute", "TLSRoute", "UDPRoute"],
]);
/** Kinds that apply to the Workloads they select. */
export const POLICY_KINDS: ReadonlySet<string> = new Set([
  ...["AuthorizationPolicy", "PeerAuthentication", "RequestAuthentication"],
  ...["RateLimit", "ConcurrencyLimit", "ProxyConfig", "Telemetry"],
]);
/** Kinds that agents receive only as Workloads or as endpoints. */
const MEMBERS: ReadonlySet<string> = new Set([
  "Workload",
  "WorkloadEntry",
  "WorkloadGroup",
  "TaskWorkload",
]);
/** Kinds that rules name, beside services. */
const NAMED: ReadonlySet<string> = new Set(["VirtualService", "Gateway", "ListenerSet"]);
const WORKLOADS_PER_HOST_MAX = OUTBOUND_PORT_LAST - OUTBOUND_PORT_FIRST + 1;

export interface Slice {
  /** Hosts that stand for all. */
  readonly hosts: readonly string[];
  hasService(service: CatalogService): boolean;
  /** Of the documents that all hosts are sent, those in the slice. */
  sharedOf(all: readonly ResourceDocument[]): ResourceDocument[];
  /** Of one host's documents, all but the policies whose selectors match none of its Workloads. */
  documentsOf(host: string, all: readonly ResourceDocument[]): ResourceDocument[];
}

export interface SliceInput {
  /** The units that differ, from both sides. */
  readonly changed: readonly ScopedUnit[];
  readonly before: Publication;
  readonly after: Publication;
  readonly services: readonly CatalogService[];
  /** The hosts that a whole trial would compile. */
  readonly sample: readonly string[];
  readonly hostsMax: number;
}

/** Undefined: the change can affect all services. */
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
  // Each version has its own objects of the same resources.
  const byName = Map.groupBy([...seeds, ...rules], ({ metadata }) => metadata.name);
  const isAmong = (one: ResourceDocument): boolean =>
    byName.get(one.metadata.name)?.some((it) => titleOf(it) === titleOf(one)) === true;
  return {
    hosts: hostsOf(input, documents, rules),
    hasService: ({ host }) => hosts.has(host) || labels.has(labelOf(host)),
    sharedOf: (all) =>
      withDelegates(
        all.filter(
          (one) => !ROUTING_KINDS.has(one.kind) || mentions(one, mentioned) || isAmong(one),
        ),
        all,
      ),
    documentsOf: (host, all) => {
      // The same policies on both sides of the change, so that an old warning does not look new.
      const local = [...input.before.workloadsOn(host), ...after.workloadsOn(host)];
      // Policies without a selector contend with each other also on a host without Workloads.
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
  /** The slice has all services with these first labels. */
  readonly labels: ReadonlySet<string>;
  /** Further services, without their namesakes in other namespaces. */
  readonly hosts: ReadonlySet<string>;
  /** The rules that the change can affect. */
  readonly rules: ReadonlySet<ResourceDocument>;
}

function findAffected(
  { changed, after, services }: SliceInput,
  seeds: readonly ResourceDocument[],
  routing: readonly ResourceDocument[],
): Affected {
  const known = new Set(services.map(({ host }) => labelOf(host)));
  const named = new Set(after.resources.filter(({ kind }) => NAMED.has(kind)).map(nameOf));
  const allNames = (some: readonly ResourceDocument[]) =>
    some.flatMap((one) => [...referencedNames(one)]);
  const hosts = new Set(changed.flatMap(({ service }) => service ?? []));
  // A service's name and ports can concern its namesakes. Its endpoints cannot.
  const renamed = changed.flatMap((one) => (one.isEndpoints ? [] : (one.service ?? [])));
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
  // Some warnings are about a namespace. An unchanged service of it shows that they are not new.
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

/** One host for each way in which hosts can differ with respect to the change. */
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

/** A Workload that gains another host is the same on those that it had. */
const withoutHosts = (publication: Publication, host: string) =>
  publication.workloadsOn(host).map((one) => [one.metadata, { ...readWorkload(one), hosts: [] }]);

/** The compiler is likely to refuse these, so such a host is tried even if many others come first. */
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

/** The rule names services by a wildcard, or picks their endpoints or callers by labels. */
export const isWide = (rule: ResourceDocument): boolean =>
  (rule.spec as { readonly workloadSelector?: unknown }).workloadSelector !== undefined ||
  hostsIn(rule).some((one) => one.includes("*"));

const labelsOf = ({ metadata }: ResourceDocument): Labels => metadata.labels ?? {};
const namespaceOf = ({ metadata }: ResourceDocument): string => metadata.namespace;
