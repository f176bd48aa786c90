// Keeps the host names of endpoints resolved while they are in use on this host. A name is resolved
// again when its TTL expires, or with exponential backoff after a failure. One thread does this for
// the whole agent; it reports the results and stores no addresses. It resolves a name as libc does
// by default: by /etc/hosts, then by DNS with the search domains (resolv.conf(5), ndots:1).
//
//   unknown --want--> resolving --result, failure--> waiting --due--> resolving
//                                                       `--due, and unused--> unknown

import { Backoff } from "#agent/base/backoff.ts";
import type { Random, Timer, Timers } from "#agent/base/clock.ts";
import { isIpv6Text, isLoopback } from "#agent/base/net/ip-text.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { isDiscoveredName } from "#agent/policy/match/hosts.ts";
import type { ResolutionEvent } from "#agent/policy/resolved-hosts.ts";
import type { AddressType } from "#agent/protocol/dns-lookup.ts";
import type { LookupOutcome } from "./lookup.ts";
import { unusableAddress, unusableForSource } from "./unusable-address.ts";

/** Lower bound for the TTL of a result. */
export const LOOKUP_TTL_SECONDS_MIN = 5;
/** Upper bound for the TTL of a result. */
export const LOOKUP_TTL_SECONDS_MAX = 3_600;
/** Upper bound for the TTL of a negative result, so that a new name is noticed soon. */
const ABSENT_TTL_SECONDS_MAX = 60;
/** Backoff after a failure. It doubles up to RETRY_MS_MAX. */
const RETRY_MS_MIN = 1_000;
const RETRY_MS_MAX = 60_000;
/** A name that is unused for this long is no longer refreshed. */
export const UNUSED_MS = 600_000;
/** Maximum names resolved for this host. Further names are reported as failed. */
export const WATCHED_NAMES_MAX = 1_024;
/** Maximum names resolved concurrently. Others wait in a queue. */
export const LOOKUPS_AT_ONCE_MAX = 32;

/** RFC 1035 2.3.4, as text. */
const NAME_CHARS_MAX = 253;

export interface DnsRefresherDeps {
  lookUp(
    question: { name: string; type: AddressType },
    done: (outcome: LookupOutcome) => void,
  ): void;
  readonly timers: Timers;
  readonly random: Random;
  nowMs(): number;
  /** The addresses of a name in /etc/hosts. */
  staticAddresses(name: string): readonly string[];
  report(result: ResolutionEvent): void;
}

interface Watched {
  readonly name: string;
  readonly backoff: Backoff;
  wantedMs: number;
  timer: Timer | undefined;
  isOver: boolean;
}

/** May change at any time; it is read for each lookup. */
export interface DnsRefresherConfig {
  readonly hasIpv6: boolean;
  readonly searchDomains: readonly string[];
}

type Result = Exclude<ResolutionEvent, { readonly is: "unused" }>;

export class DnsRefresher {
  readonly #config: DnsRefresherConfig;
  readonly #deps: DnsRefresherDeps;
  readonly #watched = new Map<string, Watched>();
  readonly #waiting: Watched[] = [];
  #inFlight = 0;

  constructor(config: DnsRefresherConfig, deps: DnsRefresherDeps) {
    this.#config = config;
    this.#deps = deps;
  }

  /** Marks the name as used, and starts resolving it if it is new. */
  want(name: string): void {
    const known = this.#watched.get(name);
    if (known !== undefined) {
      known.wantedMs = this.#deps.nowMs();
      return;
    }
    if (this.#watched.size >= WATCHED_NAMES_MAX) {
      const reason = `this host has reached its limit of ${WATCHED_NAMES_MAX} resolved names`;
      this.#deps.report({ is: "failed", name, reason });
      return;
    }
    const bounds = { baseMs: RETRY_MS_MIN, maxMs: RETRY_MS_MAX };
    const watched = {
      name,
      backoff: new Backoff(bounds, this.#deps.random),
      wantedMs: this.#deps.nowMs(),
      timer: undefined,
      isOver: false,
    };
    this.#watched.set(name, watched);
    this.#resolve(watched);
  }

  /** Stops resolving a name that no endpoint has any more. */
  drop(name: string): void {
    const watched = this.#watched.get(name);
    if (watched !== undefined) this.#end(watched);
  }

  #end(watched: Watched): void {
    watched.isOver = true;
    watched.timer?.cancel();
    this.#watched.delete(watched.name);
    const at = this.#waiting.indexOf(watched);
    if (at >= 0) this.#waiting.splice(at, 1);
  }

  #resolve(watched: Watched): void {
    if (this.#inFlight >= LOOKUPS_AT_ONCE_MAX) {
      this.#waiting.push(watched);
      return;
    }
    this.#inFlight++;
    const { name } = watched;
    const done = (result: Result): void => this.#onResolved(watched, result);
    // A source must not reach loopback through /etc/hosts.
    if (isDiscoveredName(name)) {
      this.#search(name, [name.slice(0, -1)], done);
      return;
    }
    const listed = this.#fromHostsFile(name);
    if (listed !== undefined) {
      done(listed);
      return;
    }
    const searched = this.#config.searchDomains
      .map((domain) => `${name}.${domain}`)
      .filter(({ length }) => length <= NAME_CHARS_MAX);
    this.#search(name, name.includes(".") ? [name, ...searched] : [...searched, name], done);
  }

  /** Only root writes the file, so it may name loopback. `0.0.0.0` there blocks a name. */
  #fromHostsFile(name: string): Result | undefined {
    const all = this.#deps.staticAddresses(name).flatMap((one) => canonicalAddress(one) ?? []);
    const six = this.#config.hasIpv6 ? all.filter(isIpv6Text) : [];
    const found = [...all.filter((one) => !isIpv6Text(one)), ...six];
    if (found.length === 0) return undefined;
    const usable = screened(found, (one) => (isLoopback(one) ? undefined : unusableAddress(one)));
    const source = { ttlSeconds: LOOKUP_TTL_SECONDS_MIN, resolver: "/etc/hosts" };
    return { is: "resolved", name, ...usable, ...source };
  }

  /**
   * Tries the candidates until one has addresses. A failure ends the search, so that an outage of
   * one zone does not move the name to another machine.
   */
  #search(
    name: string,
    [candidate = name, ...others]: readonly string[],
    done: (result: Result) => void,
  ): void {
    const outcomes: LookupOutcome[] = [];
    const families: readonly AddressType[] = this.#config.hasIpv6 ? ["A", "AAAA"] : ["A"];
    families.forEach((type, i) => {
      this.#deps.lookUp({ name: candidate, type }, (outcome) => {
        outcomes[i] = outcome;
        if (!families.every((_, at) => outcomes[at] !== undefined)) return;
        const isAbsent = outcomes.every((one) => one.is === "resolved" && !hasFound(one));
        if (isAbsent && others.length > 0) this.#search(name, others, done);
        else done(this.#mergeOutcomes(name, outcomes));
      });
    });
  }

  #onResolved(watched: Watched, result: Result): void {
    this.#inFlight--;
    const next = this.#waiting.shift();
    if (next !== undefined) this.#resolve(next);
    if (watched.isOver) return;
    this.#deps.report(result);
    if (result.is === "failed") this.#resolveAfter(watched, watched.backoff.nextMs());
    else {
      watched.backoff.reset();
      this.#resolveAfter(watched, result.ttlSeconds * 1_000);
    }
  }

  #resolveAfter(watched: Watched, waitMs: number): void {
    watched.timer = this.#deps.timers.after(waitMs, () => {
      const { name, wantedMs } = watched;
      if (this.#deps.nowMs() - wantedMs < UNUSED_MS) {
        this.#resolve(watched);
        return;
      }
      this.#end(watched);
      this.#deps.report({ is: "unused", name });
    });
  }

  /**
   * Merges the results of both families. A failure of one counts only if the other has no address,
   * because many resolvers always fail for AAAA.
   */
  #mergeOutcomes(name: string, outcomes: readonly LookupOutcome[]): Result {
    const responses = outcomes.filter((one) => one.is === "resolved");
    const found = responses.flatMap((one) => one.found.addresses);
    const failed = outcomes.find((one) => one.is === "failed");
    const [first] = responses;
    if (first === undefined || (found.length === 0 && failed !== undefined))
      return { is: "failed", name, reason: failed?.reason ?? "" };
    // Use the shortest TTL of the responses with addresses, or of all responses if none has any.
    const relevant = found.length === 0 ? responses : responses.filter(hasFound);
    const reportedTtl = Math.min(...relevant.map((one) => one.found.ttlSeconds));
    const most = found.length === 0 ? ABSENT_TTL_SECONDS_MAX : LOOKUP_TTL_SECONDS_MAX;
    const ttlSeconds = Math.min(most, Math.max(LOOKUP_TTL_SECONDS_MIN, reportedTtl));
    const resolver = (relevant[0] ?? first).resolver;
    const whyNot = isDiscoveredName(name) ? unusableForSource : unusableAddress;
    return { is: "resolved", name, ...screened(found, whyNot), ttlSeconds, resolver };
  }
}

/** Splits addresses into the usable ones, and the forbidden ones with their reasons. */
const screened = (found: readonly string[], whyNot: (address: string) => string | undefined) => ({
  addresses: found.filter((address) => whyNot(address) === undefined),
  refused: found.flatMap((address) =>
    whyNot(address) === undefined ? [] : `${address}: ${whyNot(address)}`,
  ),
});

const hasFound = (one: Extract<LookupOutcome, { readonly is: "resolved" }>): boolean =>
  one.found.addresses.length > 0;
