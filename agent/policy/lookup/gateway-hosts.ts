// Looks up the virtual host of a request on a gateway port.
import type { GatewayHttp, VirtualHost } from "#agent/policy/gateway-ports.ts";
import { bareHost } from "#agent/policy/match/hosts.ts";
import { HostTable } from "./host-table.ts";
import { RouteIndex } from "./route-index.ts";

/** A virtual host with its routes in order. */
export interface HostRoutes {
  readonly source: VirtualHost;
  readonly wantsHttps: boolean;
  readonly routes: RouteIndex;
}

/** Matches the exact name first, then the longest wildcard. */
class VirtualHosts {
  readonly #byName = new HostTable<HostRoutes>();
  /** Caches the last lookup, because most clients of a gateway request the same host. */
  #authority: string | undefined;
  #found: HostRoutes | undefined;

  constructor(hosts: readonly VirtualHost[]) {
    for (const source of hosts) {
      const { names, routes, wantsHttps = false } = source;
      const host = { source, wantsHttps, routes: new RouteIndex(routes) };
      for (const name of names) this.#byName.set(name, host);
    }
  }

  /** `authority`: Host or :authority as it was sent, with or without a port. */
  find(authority: string): HostRoutes | undefined {
    if (authority !== this.#authority) {
      this.#found = this.#byName.find(bareHost(authority), itself);
      this.#authority = authority;
    }
    return this.#found;
  }
}

const itself = (host: HostRoutes): HostRoutes => host;

const known = new WeakMap<GatewayHttp, VirtualHosts>();
/** Returns the index, which is built once and shared by all clients. */
export function virtualHostsOf(http: GatewayHttp): VirtualHosts {
  const hosts = known.get(http) ?? new VirtualHosts(http.hosts);
  known.set(http, hosts);
  return hosts;
}
