// Asks a service's recent clients whether they can reach the hosts that remain after a drain. A
// firewall or a partition can hide a host that is healthy for the config server.

import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { type HostQueryDeps, queryHosts } from "#registry/push/host-queries.ts";
import { SESSIONS_MAX } from "#registry/push/hub.ts";
import {
  type HostTrafficDeps,
  hostTraffic,
  meshHostTraffic,
} from "#registry/traffic/host-traffic.ts";

/** The clients of one service that are queried, the busiest first. */
const CLIENTS_MAX = 32;
/** The limit of the query `route`. */
const ADDRESSES_MAX = 8;
const TRAFFIC_WINDOW_SECONDS = 60;

/** `host` is empty for an endpoint without an agent. */
type Endpoints = readonly { readonly host: string; readonly address: string }[];

export interface DrainedCluster {
  readonly service: string | undefined;
  readonly drained: Endpoints;
  readonly members: Endpoints;
}

interface ClientRoutes {
  /** A client's host that connects to a drained endpoint's host, but to no other. */
  readonly isolated: string | undefined;
  /** See DrainResponse. */
  readonly uncheckedClients: readonly string[];
}

/** Returns one result for each cluster. */
export async function checkClientRoutes(
  clusters: readonly DrainedCluster[],
  hosts: readonly string[],
  networkOf: (host: string) => unknown,
  deps: HostQueryDeps & HostTrafficDeps,
): Promise<ClientRoutes[]> {
  const request = { hosts: hosts.slice(0, SESSIONS_MAX), windowSeconds: TRAFFIC_WINDOW_SECONDS };
  const traffic = await meshHostTraffic(deps, request);
  const known = traffic.ok ? traffic.value.rows : hostTraffic(deps, request);
  const rows = known.toSorted((a, b) => b.calls - a.calls);
  const probes = new Map<string, ReturnType<typeof queryHosts<"route">>>();

  /** Clusters with the same hosts share a query. Clients without a reply are absent. */
  async function probe(clients: readonly string[], endpoints: Endpoints) {
    const addresses = [...new Set(endpoints.map(({ address }) => address))].slice(0, ADDRESSES_MAX);
    const body = addresses.map((address) => ({ address, port: MESH_PORT }));
    const requests = clients.map((host) => ({ host, body }));
    const key = JSON.stringify(requests);
    const query = probes.getOrInsertComputed(key, () => queryHosts(deps, "route", requests));
    const { replies } = await query;
    return new Map(
      [...replies].flatMap(([host, reply]) =>
        reply.ok ? [[host, reply.value === "connected"]] : [],
      ),
    );
  }

  return Promise.all(
    clusters.map(async ({ service, drained, members }) => {
      const dialsDirectly = (client: string): boolean =>
        members.every(({ host }) => host !== "" && networkOf(host) === networkOf(client));
      const clients = rows
        .filter((row) => row.reporter === "source" && row.service === service && members.length > 0)
        .flatMap(({ host }) => (host !== undefined && dialsDirectly(host) ? host : []))
        .slice(0, CLIENTS_MAX);
      const [before, after] = await Promise.all([probe(clients, drained), probe(clients, members)]);
      const atRisk = clients.filter((host) => before.get(host) !== false && !after.get(host));
      const hasReplied = (host: string): boolean => before.has(host) && after.has(host);
      const uncheckedClients = atRisk.filter((host) => !hasReplied(host));
      if (!traffic.ok && service !== undefined)
        uncheckedClients.unshift(`the clients at other config servers (${traffic.error})`);
      return { isolated: atRisk.find(hasReplied), uncheckedClients };
    }),
  );
}
