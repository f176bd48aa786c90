// Finds the services, routed subsets and gateways that a drain would leave without a healthy
// endpoint. An endpoint with an agent is healthy only if that agent shows that its app listens.

import type { AppHealth } from "#agent/api/messages/drain-reports.ts";
import { qualifiedNameOf, readVirtualService } from "#agent/api/resource.ts";
import type { MemberReport } from "#agent/api/session/gossip.ts";
import type { CatalogService } from "#agent/api/session/session.ts";
import { sleep, type Timers } from "#agent/base/clock.ts";
import { pauseAfter } from "#agent/io/slices.ts";
import type { Destination } from "#agent/policy/routing.ts";
import { Drains, type EndpointOwner } from "#registry/catalog/drained.ts";
import { type Candidate, dryCompileHost } from "#registry/changes/compile-hosts.ts";
import { serviceScopeKeys } from "#registry/changes/host-classes.ts";
import {
  hostsIn,
  isGateway,
  isParent,
  labelOf,
  mentions,
  referencedNames,
} from "#registry/changes/rule-references.ts";
import { normalizedGateways } from "#registry/model/gateways.ts";
import { type HostQueryDeps, queryHosts } from "#registry/push/host-queries.ts";
import type { HostRecord } from "#registry/store/store.ts";
import {
  type HostTrafficDeps,
  hostTraffic,
  meshHostTraffic,
} from "#registry/traffic/host-traffic.ts";
import { AppCheck } from "./app-check.ts";
import { checkClientRoutes, type DrainedCluster } from "./client-routes.ts";
import { compareListeners } from "./listener-health.ts";

/** The endpoints of one cluster whose agents are queried. */
const QUERIED_MAX = 32;
const COMPILE_MAX_MS = 8_000;
/** How long the check waits for the stalled agent of a cluster's only replacement. */
const STALL_MAX_MS = 5_000;
const RETRY_MS = 500;
const TRAFFIC_WINDOW_SECONDS = 15;

/** A gateway has no port here, because the agent itself listens. */
type Member = EndpointOwner & {
  readonly service?: string;
  readonly probedService?: string | undefined;
  readonly port?: number;
  readonly isUdp?: boolean | undefined;
};

export type CheckDeps = HostQueryDeps &
  HostTrafficDeps & { readonly timers: Timers; members(): readonly MemberReport[] };

/** Ready endpoints that can replace each other. */
export interface Cluster {
  readonly title: string;
  readonly members: readonly Member[];
  /** See DrainResponse. */
  readonly uncheckedClients?: readonly string[];
}

/**
 * The clusters that lose an endpoint to the drains of `hosts`, each with its other healthy members.
 * It waits for agents, so it runs before the transaction. Undefined: it exceeded its time limit.
 */
export async function findAffectedClusters(
  current: Candidate,
  hosts: readonly HostRecord[],
  core: CheckDeps,
  phase: "before_drain" | "during_drain",
): Promise<Cluster[] | undefined> {
  const drains = new Drains(withAllGateways(current, hosts));
  const isAffected = ({ members }: Cluster): boolean =>
    members.some((member) => drains.has(member));
  const gateways = gatewayClusters(current, current.state.hosts).filter(isAffected);
  const affected = [...gateways];
  const services = relevantServices(current, drains);
  const untilMs = core.clock.nowMs() + COMPILE_MAX_MS;
  for (const client of services.length === 0 ? [] : representativeClients(current)) {
    await pauseAfter(current.publication.resources.length);
    if (core.clock.nowMs() > untilMs) return undefined;
    affected.push(...serviceClusters(current, client, services).filter(isAffected));
    await new Promise((resolve) => setImmediate(resolve));
  }
  const isDrained = (member: Member) => drains.has(member);
  const apps = new AppCheck();
  for (
    const retriesEndMs = core.clock.nowMs() + STALL_MAX_MS;
    ;
    await sleep(core.timers, RETRY_MS)
  ) {
    const listeners = (await listenersOf(gateways, isDrained, core))
      .filter(({ mayServe }) => mayServe)
      .map(({ title, replacements }) => ({ title, members: replacements }));
    const checked = await checkOthers([...affected, ...listeners], drains, hosts, apps, core);
    if (checked.some(({ isUndecided }) => isUndecided)) continue;
    // During a drain, a host that is down means an outage, so the rollback must not wait.
    const mayRecover = checked.some(
      ({ members, hasSilent, hasDown }) =>
        members.length === 0 && (hasSilent || (hasDown && phase === "before_drain")),
    );
    if (!mayRecover || core.clock.nowMs() >= retriesEndMs)
      return checkClients(current, checked, core);
  }
}

/** Empties the clusters whose members one of their clients cannot reach. */
async function checkClients(
  { state, publication: { networks } }: Candidate,
  clusters: readonly (Cluster & DrainedCluster)[],
  core: CheckDeps,
): Promise<Cluster[]> {
  const hosts = state.hosts.map(({ name }) => name);
  const routes = await checkClientRoutes(clusters, hosts, (host) => networks.networkOf(host), core);
  return clusters.map((cluster, i) => {
    const { isolated, uncheckedClients = [] } = routes[i] ?? {};
    return isolated === undefined
      ? { ...cluster, uncheckedClients }
      : { title: `${cluster.title} that ${isolated} can reach`, members: [] };
  });
}

export const uncheckedClientsOf = (clusters: readonly Cluster[]): string[] => [
  ...new Set(clusters.flatMap(({ uncheckedClients = [] }) => uncheckedClients)),
];

/** Reduces each cluster to its healthy, undrained members. `hasSilent`: a host that is up sent no report. */
async function checkOthers(
  affected: readonly Cluster[],
  drains: Drains,
  hosts: readonly HostRecord[],
  apps: AppCheck,
  core: CheckDeps,
) {
  const down = new Set(core.members().flatMap(({ name, isDown }) => (isDown ? name : [])));
  const downAddresses = new Set(
    hosts.flatMap(({ name, addresses }) => (down.has(name) ? addresses : [])),
  );
  const isUp = ({ host, address }: Member) =>
    host === "" ? !downAddresses.has(address) : !down.has(host);
  const others = affected.map(({ title, members }) => ({
    title,
    service: members[0]?.service,
    drained: members.filter((member) => drains.has(member)),
    members: members.filter((member) => !drains.has(member) && isUp(member)).slice(0, QUERIED_MAX),
    hasDown: members.some((member) => !drains.has(member) && !isUp(member)),
  }));
  const peers = new Set(others.flatMap(({ members }) => members.flatMap(({ host }) => host || [])));
  const { replies } = await queryHosts(
    core,
    "apps",
    [...peers].map((host) => ({ host })),
  );
  const request = { hosts: [...peers], windowSeconds: TRAFFIC_WINDOW_SECONDS };
  const traffic = await meshHostTraffic(core, request);
  // The hosts of a silent server send no report of their apps either.
  const history = traffic.ok ? traffic.value.rows : hostTraffic(core, request);
  const verdictOf = (member: Member) => {
    if (member.host === "") return "healthy";
    const reply = replies.get(member.host);
    const app = reply?.ok ? reply.value.find((one) => serves(one, member)) : undefined;
    return app === undefined ? "failing" : apps.verdictOf(member, app, history, core.clock.nowMs());
  };
  return others.map(({ members, ...rest }) => {
    const verdicts = members.map(verdictOf);
    return {
      ...rest,
      members: members.filter((_, i) => verdicts[i] !== "failing"),
      isUndecided: verdicts.includes("undecided") && !verdicts.includes("healthy"),
      hasSilent: members.some(({ host }) => host !== "" && replies.get(host)?.ok !== true),
    };
  });
}

/** The listeners that return with the drains of `hosts`, and are healthier on a host in service. */
export async function findBrokenListeners(
  current: Candidate,
  hosts: readonly HostRecord[],
  core: HostQueryDeps,
): Promise<string[]> {
  const drains = new Drains(withAllGateways(current, current.state.hosts));
  const listeners = await listenersOf(
    gatewayClusters(current, hosts),
    (member) => drains.has(member),
    core,
  );
  return listeners.flatMap(({ title, healthierPeer }) =>
    healthierPeer
      ? `${title} works on ${healthierPeer.host}, but not here (see \`meshctl status --gateways\`)`
      : [],
  );
}

/** Compares each changed member with the other members of its clusters. */
async function listenersOf(
  gateways: readonly Cluster[],
  isChanged: (member: Member) => boolean,
  core: HostQueryDeps,
) {
  const keyOf = ({ host, namespace, workload }: Member) => `${host} ${namespace}/${workload}`;
  const distinct = (members: readonly Member[]) => [
    ...new Map(members.map((member) => [keyOf(member), member])).values(),
  ];
  const listeners = [];
  for (const own of distinct(gateways.flatMap(({ members }) => members.filter(isChanged)))) {
    const peers = gateways
      .filter(({ members }) => members.some((member) => keyOf(member) === keyOf(own)))
      .flatMap(({ members }) =>
        members.filter((member) => !isChanged(member)).slice(0, QUERIED_MAX),
      );
    listeners.push(await compareListeners(own, distinct(peers), core));
  }
  return listeners.flat();
}

/** The titles of the clusters with no member left. Call it in the transaction, which sees concurrent drains. */
export function findEmptied(
  current: Candidate,
  clusters: readonly Cluster[],
  hosts: readonly HostRecord[],
): string[] {
  const drains = new Drains(withAllGateways(current, hosts));
  const emptied = clusters.filter(({ members }) => members.every((member) => drains.has(member)));
  return [...new Set(emptied.map(({ title }) => title))];
}

/** A host has one readiness endpoint, so a load balancer removes all its gateways together. */
const withAllGateways = ({ publication }: Candidate, hosts: readonly HostRecord[]) =>
  hosts.map((host) => {
    const { name, drained } = host;
    if (drained === undefined) return host;
    const gateways = publication.workloadsOn(name).filter(isGateway).map(qualifiedNameOf);
    const isRemoved = gateways.some((gateway) => drained.includes(gateway));
    return isRemoved ? { ...host, drained: [...drained, ...gateways] } : host;
  });

const serves = (
  { workload, problem, closedPorts, unreadyServices = [] }: AppHealth,
  member: Member,
): boolean =>
  workload === `${member.namespace}/${member.workload}` &&
  problem === undefined &&
  !unreadyServices.includes(member.probedService ?? "") &&
  !closedPorts.some(({ port, isUdp }) => port === member.port && isUdp === (member.isUdp === true));

/** One host for each distinct view of the routes. */
function representativeClients({ publication, state }: Candidate): string[] {
  const scopeOf = serviceScopeKeys(publication);
  const byScope = new Map(state.hosts.map(({ name }) => [scopeOf(name), name]));
  return [...byScope.values()];
}

/** Finds the clusters of all kinds of routes, except destinations with the weight 0. */
function collectRouted(value: unknown, found = new Set<number>()): ReadonlySet<number> {
  if (typeof value !== "object" || value === null) return found;
  const { cluster, weight } = value as Partial<Destination>;
  if (typeof cluster === "number" && weight !== 0) found.add(cluster);
  for (const field of Object.values(value)) collectRouted(field, found);
  return found;
}

/** The services that may lose an endpoint, and those whose routes may lead to them. */
function relevantServices(
  { catalog, publication: { resources } }: Candidate,
  drains: Drains,
): readonly CatalogService[] {
  const losing = catalog.services.filter(({ host }) =>
    catalog.endpoints.get(host)?.some((endpoint) => drains.has(endpoint)),
  );
  // The catalog lacks the endpoints of ServiceEntries.
  const entries = resources.filter(({ kind }) => kind === "ServiceEntry").flatMap(hostsIn);
  const names = new Set([...losing.map(({ host }) => host), ...entries].map(labelOf));
  const rules = resources.filter(
    (rule) => rule.kind !== "Workload" && (isParent(rule) || mentions(rule, names)),
  );
  const hasWildcardRoute = rules.some(
    (rule) =>
      rule.kind === "VirtualService" &&
      hostsIn(rule).some((host) => host.startsWith("*")) &&
      (!readVirtualService(rule).gateways?.length || referencedNames(rule).has("mesh")),
  );
  for (const rule of rules) for (const name of referencedNames(rule)) names.add(name);
  return catalog.services.filter(({ host }) => hasWildcardRoute || names.has(labelOf(host)));
}

function serviceClusters(
  current: Candidate,
  client: string,
  relevant: readonly CatalogService[],
): Cluster[] {
  const part = { resources: current.publication.documentsFor(client), services: relevant };
  const { clusters, services, endpoints, gateways } = dryCompileHost(
    current,
    client,
    part,
  ).snapshot;
  const routed = collectRouted([services, gateways]);
  return clusters.flatMap(({ service, port, subset, endpoints: ready }, cluster) => {
    const name = services[service]?.host;
    if (name === undefined || (subset !== undefined && !routed.has(cluster))) return [];
    const members = ready.flatMap((index) => endpoints[index] ?? []);
    return {
      title: `${subset === undefined ? "" : `subset ${subset} of `}${name}:${port}`,
      members: members.map((endpoint) => ({
        ...endpoint,
        service: name,
        host: endpoint.host ?? "",
      })),
    };
  });
}

/** The undrained hosts of each Gateway in each network. */
function gatewayClusters(current: Candidate, hosts: readonly HostRecord[]): Cluster[] {
  const { state, publication } = current;
  const drains = new Drains(withAllGateways(current, hosts));
  const workloads = publication.resources.filter(
    (document) => document.kind === "Workload" && isGateway(document),
  );
  return normalizedGateways(state.resources).flatMap(({ isFor }) => {
    const serving = workloads.filter(({ metadata }) =>
      isFor({ ...metadata, labels: metadata.labels ?? {} }),
    );
    const all = serving.flatMap(({ metadata: { namespace, name } }) => {
      const granted = publication.facts.workload(namespace, name)?.hosts ?? [];
      return [...granted].map((host) => ({ host, namespace, workload: name, address: "" }));
    });
    const title = `the gateway ${serving.map(qualifiedNameOf).join(" or ")}`;
    const ready = all.filter((member) => !drains.has(member));
    const byNetwork = Map.groupBy(ready, ({ host }) => publication.networks.networkOf(host));
    return [...byNetwork.values()].map((members) => ({ title, members }));
  });
}
