// Finds what real DNS says about a ServiceEntry's host, besides its addresses: its CNAME chain, and the
// PTR records of its address. Kerberos derives a server's principal from both (RFC 4120 1.3).
import type { Timer } from "#agent/base/clock.ts";
import type { AddressType } from "#agent/protocol/dns-lookup.ts";
import { reverseName } from "#agent/protocol/dns-reverse.ts";
import { type LookupDeps, lookUp } from "./lookup.ts";

/** A virtual IP must resolve while the resolvers are down, and a program may wait only 1 s. */
export const ALIASES_WAIT_MS = 800;
/** Enough for both lookups to skip a dead resolver. Programs retry after 5 s (resolv.conf(5)). */
const POINTERS_WAIT_MS = 4_500;
/** How long a result is used without a new lookup. */
export const REAL_NAMES_MS = 5_000;
const CACHED_MAX = 1_024;
/** Beyond either bound, a query gets the last result at once. */
const LOOKUPS_MAX = 256;
const WAITING_MAX = 256;

/** Undefined: no resolver has responded yet. */
type Names = readonly string[] | undefined;
type Done = (names: Names) => void;

interface Entry {
  names: Names;
  state: "expired" | "resolving" | "fresh";
  /** The last lookup took too long, so queries do not wait for the next one. */
  isSlow: boolean;
  readonly waiting: Done[];
}

/** Each method calls `done` exactly once, possibly synchronously. A failure keeps the last result. */
export class RealNames {
  readonly #deps: LookupDeps;
  readonly #entries = new Map<string, Entry>();
  #lookups = 0;

  constructor(deps: LookupDeps) {
    this.#deps = deps;
  }

  /** Finds the targets of the name's CNAME chain, with the canonical name last. */
  findAliases(name: string, resolvers: readonly string[], done: Done): void {
    this.#cached(`CNAME ${name} ${resolvers}`, ALIASES_WAIT_MS, done, (found) =>
      lookUp({ name, type: "A" }, resolvers, this.#deps, (outcome) =>
        found(outcome.is === "resolved" ? (outcome.found.aliases ?? []) : undefined),
      ),
    );
  }

  /** Finds the PTR records of the name's first real address, preferably of that family. */
  findPointers(name: string, isIpv6: boolean, resolvers: readonly string[], done: Done): void {
    const types = isIpv6 ? (["AAAA", "A"] as const) : (["A", "AAAA"] as const);
    this.#cached(`PTR ${isIpv6} ${name} ${resolvers}`, POINTERS_WAIT_MS, done, (found) =>
      this.#lookUpPointers(name, types, resolvers, found),
    );
  }

  #lookUpPointers(
    name: string,
    [type = "A", ...others]: readonly AddressType[],
    resolvers: readonly string[],
    done: Done,
  ): void {
    lookUp({ name, type, isOutsideMesh: true }, resolvers, this.#deps, (outcome) => {
      const [address] = outcome.is === "resolved" ? outcome.found.addresses : [];
      if (address !== undefined)
        lookUp({ name: reverseName(address), type: "PTR" }, resolvers, this.#deps, (reverse) =>
          done(reverse.is === "resolved" ? reverse.found.addresses : undefined),
        );
      else if (others.length > 0) this.#lookUpPointers(name, others, resolvers, done);
      else done(outcome.is === "resolved" ? [] : undefined);
    });
  }

  #cached(key: string, waitMs: number, done: Done, find: (found: Done) => void): void {
    let entry = this.#entries.get(key);
    if (entry === undefined) {
      if (this.#entries.size >= CACHED_MAX) this.#entries.clear(); // waiting callbacks are still called
      entry = { names: undefined, state: "expired", isSlow: false, waiting: [] };
      this.#entries.set(key, entry);
    }
    if (entry.state === "expired" && this.#lookups < LOOKUPS_MAX)
      this.#refresh(entry, waitMs, find);
    if (entry.state === "resolving" && !entry.isSlow && entry.waiting.length < WAITING_MAX)
      entry.waiting.push(done);
    else done(entry.names);
  }

  #refresh(entry: Entry, waitMs: number, find: (found: Done) => void): void {
    const { timers } = this.#deps;
    const respond = (): void => {
      entry.isSlow = deadline === undefined;
      for (const done of entry.waiting.splice(0)) done(entry.names);
    };
    let deadline: Timer | undefined = timers.after(waitMs, () => {
      deadline = undefined;
      respond();
    });
    entry.state = "resolving";
    this.#lookups++;
    find((names) => {
      this.#lookups--;
      deadline?.cancel();
      entry.names = names ?? entry.names;
      entry.state = names === undefined ? "expired" : "fresh";
      if (names !== undefined)
        timers.after(REAL_NAMES_MS, () => {
          entry.state = "expired";
        });
      respond();
    });
  }
}
