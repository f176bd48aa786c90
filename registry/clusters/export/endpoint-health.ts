// Decides which endpoints a cluster may use. Istio has no failover like an agent's, so an endpoint
// is added only after its agent has acknowledged it, and is removed when gossip reports its host.
import type { HostStatus } from "#agent/api/operator/operator-api.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import type { Position } from "#registry/store/store.ts";

/**
 * An `unconfirmed` endpoint is neither added nor removed. After a server's start, all are. One that is
 * `down` stays if its service has no other, because this server may be the one that is cut off.
 */
export type Health = "unready" | "dead" | "down" | "unconfirmed" | "up";
export type HostAck = Pick<HostStatus, "name" | "isConnected" | "ackedVersion">;

export class EndpointHealth {
  #epoch = 0;
  #downHosts: ReadonlySet<string> = new Set();
  #deadHosts: ReadonlySet<string> = new Set();
  /** The ready endpoints of running hosts, with the version in which this server first saw each. */
  #states = new Map<string, { readonly host: string; readonly version: number; isUp: boolean }>();

  update(
    endpoints: readonly CatalogEndpoint[],
    downHosts: ReadonlySet<string>,
    { epoch, version }: Position,
  ): void {
    if (epoch !== this.#epoch) this.#states.clear();
    this.#epoch = epoch;
    this.#downHosts = downHosts.intersection(new Set(endpoints.map(({ host }) => host)));
    this.#deadHosts = this.#deadHosts.intersection(downHosts);
    this.#states = new Map(
      endpoints
        .filter(({ isUnready, host }) => !isUnready && !downHosts.has(host))
        .map((endpoint) => {
          const key = keyOf(endpoint);
          return [key, this.#states.get(key) ?? { host: endpoint.host, version, isUp: false }];
        }),
    );
  }

  /** The hosts that are down, and not known to be dead. */
  get suspectedHosts(): string[] {
    return [...this.#downHosts.difference(this.#deadHosts)];
  }

  markDead(hosts: readonly string[]): void {
    this.#deadHosts = this.#deadHosts.union(new Set(hosts)).intersection(this.#downHosts);
  }

  get hasUnconfirmed(): boolean {
    return this.#states.values().some(({ isUp }) => !isUp);
  }

  /** Returns true if an endpoint came up. */
  confirm(hosts: readonly HostAck[]): boolean {
    const connected = hosts.filter(({ isConnected }) => isConnected);
    const acked = new Map(connected.map(({ name, ackedVersion }) => [name, ackedVersion]));
    const confirmed = [...this.#states.values()].filter(
      ({ host, version, isUp }) => !isUp && (acked.get(host) ?? -1) >= version,
    );
    for (const state of confirmed) state.isUp = true;
    return confirmed.length > 0;
  }

  of(endpoint: CatalogEndpoint): Health {
    if (endpoint.isUnready) return "unready";
    if (this.#deadHosts.has(endpoint.host)) return "dead";
    if (this.#downHosts.has(endpoint.host)) return "down";
    return this.#states.get(keyOf(endpoint))?.isUp ? "up" : "unconfirmed";
  }
}

const keyOf = ({ host, namespace, workload, ports }: CatalogEndpoint): string =>
  `${host} ${namespace}/${workload} ${ports.map(({ targetPort }) => targetPort)}`;
