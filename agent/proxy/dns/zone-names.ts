// Checks with the host's resolvers whether a name exists in real DNS, and caches the result. A name
// that only matches a wildcard record counts as absent.
import type { AddressType } from "#agent/protocol/dns-lookup.ts";
import { type LookupDeps, type LookupOutcome, lookUp } from "./lookup.ts";

/** How long a result is cached. Programs query both A and AAAA, and often repeat them. */
export const ZONE_NAME_MS = 10_000;
const CACHED_MAX = 1_024;
const FAMILIES: readonly AddressType[] = ["A", "AAAA"];

/** `unknown`: no resolver responded. */
export type InZone = "present" | "absent" | "unknown";

interface Known {
  result: InZone | undefined;
  readonly waiting: ((result: InZone) => void)[];
}

export class ZoneNames {
  readonly #deps: LookupDeps;
  readonly #known = new Map<string, Known>();

  constructor(deps: LookupDeps) {
    this.#deps = deps;
  }

  /**
   * Finds out whether the name really exists in DNS, rather than only matching a wildcard record.
   * Calls `done` exactly once, possibly synchronously.
   */
  check(name: string, resolvers: readonly string[], done: (result: InZone) => void): void {
    const key = `${name} ${resolvers.join()}`;
    const known = this.#known.get(key);
    if (known?.result !== undefined) {
      done(known.result);
      return;
    }
    if (known !== undefined) {
      known.waiting.push(done);
      return;
    }
    const entry: Known = { result: undefined, waiting: [done] };
    if (this.#known.size >= CACHED_MAX) this.#known.clear(); // waiting callbacks are still called
    this.#known.set(key, entry);
    this.#find(name, resolvers, (result) => {
      entry.result = result;
      this.#deps.timers.after(result === "unknown" ? 0 : ZONE_NAME_MS, () => {
        if (this.#known.get(key) === entry) this.#known.delete(key);
      });
      for (const callback of entry.waiting.splice(0)) callback(result);
    });
  }

  #find(name: string, resolvers: readonly string[], done: (result: InZone) => void): void {
    this.#addressesOf([name], resolvers, ([own]) => {
      if (own === undefined || own.length === 0) {
        done(own === undefined ? "unknown" : "absent");
        return;
      }
      const label = `x${this.#deps.randomId()}x${this.#deps.randomId()}`;
      const neighbour = `${label}${name.slice(name.indexOf("."))}`;
      this.#addressesOf([`${label}.${name}`, neighbour], resolvers, ([below, beside]) => {
        if (below === undefined || beside === undefined) done("unknown");
        else done(isWildcard(own, below, beside) ? "absent" : "present");
      });
    });
  }

  /** Results are in the order of the names. Undefined: no resolver responded. */
  #addressesOf(
    names: readonly string[],
    resolvers: readonly string[],
    done: (found: readonly (readonly string[] | undefined)[]) => void,
  ): void {
    const outcomes = names.map((): LookupOutcome[] => []);
    let left = names.length * FAMILIES.length;
    names.forEach((name, i) => {
      for (const type of FAMILIES)
        lookUp({ name, type }, resolvers, this.#deps, (outcome) => {
          outcomes[i]?.push(outcome);
          left--;
          if (left === 0) done(outcomes.map(addressesIn));
        });
    });
  }
}

function addressesIn(outcomes: readonly LookupOutcome[]): readonly string[] | undefined {
  const found = outcomes.flatMap((one) => (one.is === "resolved" ? one.found.addresses : []));
  return found.length === 0 && outcomes.some(({ is }) => is === "failed") ? undefined : found;
}

/**
 * True if the name's addresses come from a wildcard record. If the two random names also differ
 * from each other, addresses rotate and a difference proves nothing.
 */
function isWildcard(
  own: readonly string[],
  below: readonly string[],
  beside: readonly string[],
): boolean {
  const shares = (one: readonly string[], other: readonly string[]): boolean =>
    one.some((address) => other.includes(address));
  return below.length > 0 && (shares(own, [...below, ...beside]) || !shares(below, beside));
}
