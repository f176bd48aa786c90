// Finds the services, routed subsets and gateways that a drain would leave without a healthy
// endpoint. An endpoint with an agent is healthy only if that agent shows that its app listens.

import type { AppHealth } from "#agent/api/messages/drain-reports.ts";
import { qualifiedNameOf } from "#agent/api/resource.ts";
import type { MemberReport } from "#agent/api/session/gossip.ts";
import type { Destination } from "#agent/policy/routing.ts";
import { Drains, type EndpointOwner } from "#registry/catalog/drained.ts";
import { type Candidate, dryCompileHost } from "#registry/changes/compile-hosts.ts";
import { isGateway } from "#registry/changes/dry-compile-slice.ts";
import { serviceScopeKeys } from "#registry/changes/host-classes.ts";
import { normalizedGateways } from "#registry/model/gateways.ts";
import { type HostQueryDeps, queryHosts } from "#registry/push/host-queries.ts";
import type { HostRecord } from "#registry/store/store.ts";

/** The endpoints of one cluster whose agents are queried. */
const QUERIED_MAX = 32;

/** A gateway has no port here, because the agent itself listens. */
type Member = EndpointOwner & { readonly port?: number; readonly isUdp?: boolean | undefined };

/** Ready endpoints that can replace each other. */
export interface Cluster {
  readonly title: string;
  readonly members: readonly Member[];
}

/**
 * The clusters that lose an endpoint to the drains of `hosts`, each with its other healthy members.
 * It waits for agents, so it runs before the transaction.
 */
export async function findAffectedClusters(
  current: Candidate,
  hosts: readonly HostRecord[],
  core: HostQueryDeps & { members(): readonly MemberReport[] },
): Promise<Cluster[]> {
  const drains = new Drains(withAllGateways(current, hosts));
  const isAffected = ({ members }: Cluster): boolean =>
    members.some((member) => drains.has(member));
  const affected = gatewayClusters(current).filter(isAffected);
  for (const client of representativeClients(current)) {
    affected.push(...serviceClusters(current, client).filter(isAffected));
    await new Promise((resolve) => setImmediate(resolve));
  }
  const down = new Set(core.members().flatMap(({ name, isDown }) => (isDown ? name : [])));
  const downAddresses = new Set(
    hosts.flatMap(({ name, addresses }) => (down.has(name) ? addresses : [])),
  );
  const isUp = ({ host, address }: Member) =>
    host === "" ? !downAddresses.has(address) : !down.has(host);
  const others = affected.map(({ title, members }) => ({
    title,
    members: members.filter((member) => !drains.has(member) && isUp(member)).slice(0, QUERIED_MAX),
  }));
  const peers = new Set(others.flatMap(({ members }) => members.flatMap(({ host }) => host || [])));
  const { replies } = await queryHosts(
    core,
    "apps",
    [...peers].map((host) => ({ host })),
  );
  const isHealthy = (member: Member): boolean => {
    const reply = replies.get(member.host);
    return (
      member.host === "" || (reply?.ok === true && reply.value.some((app) => serves(app, member)))
    );
  };
  return others.map(({ title, members }) => ({ title, members: members.filter(isHealthy) }));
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

const serves = ({ workload, problem, closedPorts }: AppHealth, member: Member): boolean =>
  workload === `${member.namespace}/${member.workload}` &&
  problem === undefined &&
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

function serviceClusters(current: Candidate, client: string): Cluster[] {
  const { clusters, services, endpoints, gateways } = dryCompileHost(current, client).snapshot;
  const routed = collectRouted([services, gateways]);
  return clusters.flatMap(({ service, port, subset, endpoints: ready }, cluster) => {
    const name = services[service]?.host;
    if (name === undefined || (subset !== undefined && !routed.has(cluster))) return [];
    const members = ready.flatMap((index) => endpoints[index] ?? []);
    return {
      title: `${subset === undefined ? "" : `subset ${subset} of `}${name}:${port}`,
      members: members.map((endpoint) => ({ ...endpoint, host: endpoint.host ?? "" })),
    };
  });
}

/** The hosts of each Gateway in each network. */
function gatewayClusters(current: Candidate): Cluster[] {
  const { state, publication } = current;
  const drains = new Drains(withAllGateways(current, state.hosts));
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
