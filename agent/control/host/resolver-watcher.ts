// Watches the host's DNS resolvers and addresses. They determine which queries the agent captures,
// where it forwards them, and whether it can use IPv6. DHCP clients and VPNs can rewrite
// /etc/resolv.conf at any time.

import type { Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { hasIpv6 } from "#agent/os/host/host-facts.ts";
import type { HostResolvers } from "#agent/os/host/host-resolvers.ts";
import { RESOLVERS_MAX, refuseResolvers } from "#agent/redirect/plan/input.ts";

export interface HostDns {
  /** The resolvers that the agent itself queries. */
  readonly resolvers: readonly string[];
  /** See proxy/names.ts. */
  readonly fallbackResolvers: readonly string[];
  readonly searchDomains: readonly string[];
  /**
   * Resolvers whose port 53 is redirected. Includes former ones, because many programs read
   * resolv.conf only at startup.
   */
  readonly captured: readonly string[];
  readonly hasIpv6: boolean;
}

export interface ResolverWatcherDeps {
  readonly timers: Timers;
  readonly log: Log;
  readResolvers(): HostResolvers;
  hostAddresses(): readonly string[];
  onChange(names: HostDns): void;
}

/**
 * Grace period for an empty resolv.conf. A program that rewrites the file in place truncates it
 * first.
 */
const EMPTY_FOR_MS = 2_000;

export class ResolverWatcher {
  readonly #isCaptureWanted: boolean;
  readonly #deps: ResolverWatcherDeps;
  #names: HostDns;
  #refusal: string | undefined;

  /** Throws an error for the operator if the agent cannot capture these resolvers. */
  constructor(isCaptureWanted: boolean, deps: ResolverWatcherDeps) {
    this.#isCaptureWanted = isCaptureWanted;
    this.#deps = deps;
    const host = deps.readResolvers();
    const wanted = isCaptureWanted ? capturedOf(host) : [];
    const refusal = refuseResolvers(wanted);
    if (refusal !== undefined) throw new Error(refusal);
    this.#names = { ...namesOf(host, deps.hostAddresses()), captured: wanted };
  }

  get names(): HostDns {
    return this.#names;
  }

  /** Call when the host's resolvers or addresses may have changed. */
  check(acceptsEmpty = false): void {
    const { timers, log } = this.#deps;
    const host = this.#deps.readResolvers();
    if (host.listed.length === 0 && this.#names.resolvers.length > 0 && !acceptsEmpty) {
      timers.after(EMPTY_FOR_MS, () => this.check(true));
      return;
    }
    const wanted = this.#isCaptureWanted ? capturedOf(host) : [];
    const refusal = refuseResolvers(wanted);
    if (refusal !== undefined && refusal !== this.#refusal)
      log.error("mesh names do not resolve with the new /etc/resolv.conf", {
        reason: refusal,
      });
    this.#refusal = refusal;
    const now = namesOf(host, this.#deps.hostAddresses());
    // A local resolver may forward to a former one. Those queries must not be captured by the
    // agent.
    const former = host.listed.length > now.fallbackResolvers.length ? [] : this.#names.captured;
    const captured = new Set([...(refusal === undefined ? wanted : []), ...former]);
    const names = { ...now, captured: [...captured].slice(0, RESOLVERS_MAX) };
    if (JSON.stringify(names) === JSON.stringify(this.#names)) return;
    if (names.resolvers.join() !== this.#names.resolvers.join())
      log.info("the host's DNS resolvers changed", { resolvers: names.resolvers });
    this.#names = names;
    this.#deps.onChange(names);
  }
}

export const capturedOf = ({ listed, ofResolved }: HostResolvers): readonly string[] =>
  [...new Set([...listed, ...ofResolved])].slice(0, RESOLVERS_MAX);

function namesOf(
  { listed, ofResolved, searchDomains }: HostResolvers,
  addresses: readonly string[],
): Omit<HostDns, "captured"> {
  const isLocal = (resolver: string): boolean =>
    isLoopback(resolver) || addresses.includes(resolver);
  const others = listed.filter((one) => !isLocal(one));
  return {
    // A local resolver may forward to the agent, and so return a virtual IP. The next ones then apply.
    resolvers: [...new Set([...listed, ...ofResolved])],
    // No fallback under systemd-resolved, because each of its servers may serve different domains.
    fallbackResolvers: ofResolved.length > 0 ? [] : others,
    searchDomains,
    hasIpv6: hasIpv6(addresses),
  };
}
