// Follows the host's resolvers and addresses. They decide which queries the agent answers, which servers it asks, and whether it can reach other
// hosts by IPv6. DHCP clients and VPNs rewrite /etc/resolv.conf at any time.
import type { Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import { hasIpv6 } from "../../os/host/host-facts.ts";
import type { HostResolvers } from "../../os/host/host-resolvers.ts";
import { RESOLVERS_MAX, refuseResolvers } from "../../redirect/plan/input.ts";

export interface HostDns {
  /** The agent itself asks these. */
  readonly resolvers: readonly string[];
  /** See proxy/names.ts. */
  readonly fallbackResolvers: readonly string[];
  readonly searchDomains: readonly string[];
  /** Those whose port 53 is taken. Former ones stay among them: many programs read resolv.conf only when they start. */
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

/** A program that rewrites the file in place empties it first. */
const EMPTY_FOR_MS = 2_000;

export class ResolverWatcher {
  readonly #isCaptureWanted: boolean;
  readonly #deps: ResolverWatcherDeps;
  #names: HostDns;
  #refusal: string | undefined;

  /** Throws, in words for the operator, when the agent cannot answer in the place of these resolvers. */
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

  /** Call when the host may have changed. */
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
      log.error("names of the mesh do not resolve by the new /etc/resolv.conf", {
        reason: refusal,
      });
    this.#refusal = refusal;
    const now = namesOf(host, this.#deps.hostAddresses());
    // A resolver on this host may ask a former one, and what it answers is not to come from the agent.
    const former = host.listed.length > now.fallbackResolvers.length ? [] : this.#names.captured;
    const captured = new Set([...(refusal === undefined ? wanted : []), ...former]);
    const names = { ...now, captured: [...captured].slice(0, RESOLVERS_MAX) };
    if (JSON.stringify(names) === JSON.stringify(this.#names)) return;
    if (names.resolvers.join() !== this.#names.resolvers.join())
      log.info("this host asks other resolvers now", { resolvers: names.resolvers });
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
    resolver.startsWith("127.") || resolver === "::1" || addresses.includes(resolver);
  const others = listed.filter((one) => !isLocal(one));
  return {
    // A resolver on this host may ask the agent in turn, which would then answer its own question with a virtual IP.
    resolvers: others.length > 0 ? others : ofResolved.length > 0 ? ofResolved : listed,
    // Each of systemd-resolved's servers may have names of its own.
    fallbackResolvers: ofResolved.length > 0 ? [] : others,
    searchDomains,
    hasIpv6: hasIpv6(addresses),
  };
}
