// Looks up the virtual host of a request on a gateway port.
import type { GatewayHttp, VirtualHost } from "#agent/policy/gateway-ports.ts";
import { bareHost } from "#agent/policy/match/hosts.ts";
import { HostTable } from "./host-table.ts";

/** Matches the exact name first, then the longest wildcard. */
class VirtualHosts {
  readonly #byName = new HostTable<VirtualHost>();
  /** Caches the last lookup, because most clients of a gateway request the same host. */
  #authority: string | undefined;
  #found: VirtualHost | undefined;

  constructor(hosts: readonly VirtualHost[]) {
    for (const host of hosts) for (const name of host.names) this.#byName.set(name, host);
  }

  /** `authority`: Host or :authority as it was sent, with or without a port. */
  find(authority: string): VirtualHost | undefined {
    if (authority !== this.#authority) {
      this.#found = this.#byName.find(bareHost(authority), itself);
      this.#authority = authority;
    }
    return this.#found;
  }
}

const itself = (host: VirtualHost): VirtualHost => host;

const known = new WeakMap<GatewayHttp, VirtualHosts>();
/** Returns the index, which is built once and shared by all clients. */
export function virtualHostsOf(http: GatewayHttp): VirtualHosts {
  const hosts = known.get(http) ?? new VirtualHosts(http.hosts);
  known.set(http, hosts);
  return hosts;
}
