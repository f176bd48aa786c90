// Caches the DNS results for endpoints that have host names: the last good addresses, the counter
// slots of each address, and any lookup failure. Data threads report which names they use, one
// thread resolves them (proxy/name-watch.ts), and all threads receive the results.
import type { DnsNameStatus } from "#agent/api/session/admin.ts";
import type { Log } from "#agent/base/log.ts";
import type { Slots } from "#agent/base/slots.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import { ADDRESSES_PER_NAME_MAX, type Endpoint, slotsFrom } from "#agent/policy/clusters.ts";
import { labelOf, PART_KEYS, type Part } from "#agent/policy/lookup/snapshot-parts.ts";
import { isNameBelow } from "#agent/policy/match/hosts.ts";
import { idsAt, idsOf, type PackedTable, readRow } from "#agent/policy/packed-table.ts";
import type { ResolutionEvent, ResolvedHost } from "#agent/policy/resolved-hosts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

/**
 * How long stale addresses are served while lookups fail. RFC 8767 section 5 recommends one to
 * three days.
 */
export const STALE_MS_MAX = 86_400_000;
/**
 * Maximum number of names under a wildcard (`*.x`) that this host resolves at a time. Requests for
 * further names wait for one to fall out of use, and fail otherwise.
 */
export const WILDCARD_NAMES_MAX = 512;

interface CacheEntry {
  addressTable: (string | undefined)[];
  first: string | undefined;
  resolvedAtMs: number | undefined;
  ttlSeconds: number | undefined;
  resolver: string | undefined;
  refused: readonly string[];
  failure: string | undefined;
}

export interface DnsCacheDeps {
  readonly slots: Slots;
  readonly log: Log;
  nowMs(): number;
  /** Makes the resolving thread start looking up the name. */
  want(name: string): void;
  /** Makes the resolving thread stop looking up the name. */
  drop(name: string): void;
  /** Sends results to all threads. */
  publish(names: readonly ResolvedHost[]): void;
}

export class DnsCache implements Subsystem {
  readonly #deps: DnsCacheDeps;
  readonly #entries = new Map<string, CacheEntry>();
  /** The snapshot's endpoints, keyed by host name. */
  #endpoints: ReadonlyMap<string, readonly Endpoint[]> = new Map();
  /** The hosts of services whose undeclared ports pass through to that name's addresses. */
  #passing: ReadonlySet<string> = new Set();
  /** The names that HealthChecks probe. No local client may have them as endpoints. */
  #probed: ReadonlySet<string> = new Set();
  #packed: PackedTable | undefined;
  /** The wildcard names (`*.x`) among them. */
  #patterns: readonly string[] = [];

  constructor(deps: DnsCacheDeps) {
    this.#deps = deps;
  }

  /**
   * Call before the threads receive the snapshot, so that the names they request are already known.
   */
  apply({
    services,
    endpoints,
    parts,
    released = [],
    healthChecks = [],
  }: Pick<Snapshot, "services" | "endpoints" | "parts" | "released" | "healthChecks">): void {
    const targets = healthChecks.flatMap((check) => check.targets);
    this.#probed = new Set(targets.flatMap(({ address, isName }) => (isName ? address : [])));
    this.#passing = new Set([...passingHosts(services), ...released.map(({ host }) => host)]);
    this.#packed = parts?.table;
    const lookups = endpoints.filter(({ lookup }) => lookup !== undefined);
    this.#endpoints = Map.groupBy(lookups, ({ address }) => address);
    this.#patterns = [...this.#endpoints.keys()].filter((name) => name.startsWith("*"));
    for (const name of this.#entries.keys()) if (!this.#isConfigured(name)) this.#forget(name);
  }

  #endpointsOf(name: string): readonly Endpoint[] {
    const packed = this.#packedLookups(name).filter(({ address }) => address === name);
    return [...(this.#endpoints.get(name) ?? []), ...packed];
  }

  /**
   * Endpoints with host names, from the packed parts that may contain `name`. Without a name, from
   * all parts.
   */
  #packedLookups(name?: string): readonly Endpoint[] {
    const table = this.#packed;
    if (table === undefined) return [];
    const ids = name === undefined ? idsOf(table) : idsAt(table, PART_KEYS.lookup(name));
    const endpoints = ids.flatMap((id) => readRow<Part>(table, id)?.endpoints ?? []);
    return endpoints.filter(({ lookup }) => lookup !== undefined);
  }

  /** Whether an endpoint or a service has this name. */
  #isNamed(name: string): boolean {
    if (this.#passing.has(name) || this.#probed.has(name)) return true;
    if (this.#endpointsOf(name).length > 0) return true;
    const table = this.#packed;
    if (table === undefined) return false;
    const parts = idsAt(table, labelOf(name)).flatMap((id) => readRow<Part>(table, id) ?? []);
    return parts.some(({ services }) => passingHosts(services).includes(name));
  }

  /** Whether the snapshot has this name, or a wildcard that covers it. */
  #isConfigured(name: string): boolean {
    return this.#isNamed(name) || this.#patterns.some((pattern) => isNameBelow(pattern, name));
  }

  /** Called when a data thread uses the name. */
  used(name: string): void {
    if (!this.#isConfigured(name)) return; // from an outdated snapshot
    if (!this.#entries.has(name)) {
      // Clients choose the names under a wildcard, so their number needs a limit.
      const isUnderWildcard = !this.#isNamed(name);
      if (isUnderWildcard && this.#entries.size >= WILDCARD_NAMES_MAX) return;
      this.#entries.set(name, emptyEntry());
    }
    this.#deps.want(name);
  }

  /** Uses the name, and returns its addresses. Undefined: its first lookup has not ended. */
  resolve(name: string): readonly string[] | undefined {
    this.used(name);
    const entry = this.#entries.get(name);
    return (entry?.resolvedAtMs ?? entry?.failure) === undefined
      ? undefined
      : entry && addressesOf(entry);
  }

  onLookupEvent(event: ResolutionEvent): void {
    const entry = this.#entries.get(event.name);
    if (entry === undefined) return;
    switch (event.is) {
      case "unused":
        this.#forget(event.name);
        return;
      case "failed":
        this.#failed(event.name, entry, event.reason);
        break;
      case "resolved":
        this.#resolved(entry, event);
    }
    this.#deps.publish([resolvedHostOf(event.name, entry)]);
  }

  #resolved(entry: CacheEntry, event: Extract<ResolutionEvent, { readonly is: "resolved" }>): void {
    const { name, addresses, refused, ttlSeconds, resolver } = event;
    const { log } = this.#deps;
    if (entry.failure !== undefined) log.info("host name resolves again", { name });
    const isNew = refused.length > 0 && refused.join() !== entry.refused.join();
    if (isNew)
      log.warn("host name resolves to a forbidden address", { name, refused: refused.join(", ") });
    entry.failure = undefined;
    entry.resolvedAtMs = this.#deps.nowMs();
    entry.ttlSeconds = ttlSeconds;
    entry.resolver = resolver;
    entry.refused = refused;
    this.#assignPositions(name, entry, addresses);
    // If there is no new address, a logical endpoint retains its previous one (Envoy's
    // LOGICAL_DNS).
    entry.first = addresses[0] ?? entry.first;
  }

  /**
   * Existing addresses retain their position. A new address takes a free position, with fresh
   * counters.
   */
  #assignPositions(name: string, entry: CacheEntry, addresses: readonly string[]): void {
    const used = addresses.slice(0, ADDRESSES_PER_NAME_MAX);
    const { addressTable } = entry;
    for (const [position, address] of addressTable.entries())
      if (address !== undefined && !used.includes(address)) addressTable[position] = undefined;
    for (const address of used) {
      if (addressTable.includes(address)) continue;
      const position = addressTable.indexOf(undefined);
      addressTable[position] = address;
      this.#clearCounters(name, position);
    }
  }

  /**
   * Leaves the active-request count, because requests to the previous address still decrement it.
   */
  #clearCounters(name: string, position: number): void {
    for (const { lookup } of this.#endpointsOf(name)) {
      const first = lookup?.takes === "all" ? lookup.slots[position] : undefined;
      if (first === undefined) continue;
      const { active: _, hostHealth: __, ...health } = slotsFrom(first);
      for (const slot of Object.values(health)) this.#deps.slots.write(slot, 0);
    }
  }

  #failed(name: string, entry: CacheEntry, reason: string): void {
    const isFirst = entry.failure === undefined;
    entry.failure = reason;
    const sinceMs = this.#deps.nowMs() - (entry.resolvedAtMs ?? 0);
    if (entry.resolvedAtMs !== undefined && sinceMs > STALE_MS_MAX) {
      entry.addressTable.fill(undefined);
      entry.first = undefined;
    }
    const addresses = addressesOf(entry).join(" ") || "none";
    if (isFirst) this.#deps.log.warn("cannot resolve a host name", { name, reason, addresses });
  }

  #forget(name: string): void {
    this.#entries.delete(name);
    this.#deps.drop(name);
    this.#deps.publish([{ name, positions: undefined, first: undefined }]);
  }

  /** All current results, for a new thread. */
  get results(): readonly ResolvedHost[] {
    return [...this.#entries]
      .filter(
        ([, { resolvedAtMs, failure }]) => resolvedAtMs !== undefined || failure !== undefined,
      )
      .map(([name, entry]) => resolvedHostOf(name, entry));
  }

  /** The names in use, for a thread that takes over the lookups. */
  get wanted(): readonly string[] {
    return [...this.#entries.keys()];
  }

  /** All host names of the snapshot, for display. */
  get names(): readonly DnsNameStatus[] {
    const nowMs = this.#deps.nowMs();
    const packed = this.#packedLookups().map(({ address }) => address);
    const names = new Set([...this.#endpoints.keys(), ...packed, ...this.#entries.keys()]);
    return [...names].map((name) => {
      const entry = this.#entries.get(name);
      const resolvedAtMs = entry?.resolvedAtMs;
      return {
        name,
        isUsed: entry !== undefined,
        addresses: entry === undefined ? [] : addressesOf(entry),
        first: entry?.first,
        refused: entry?.refused ?? [],
        resolver: entry?.resolver,
        ttlSeconds: entry?.ttlSeconds,
        ageSeconds:
          resolvedAtMs === undefined ? undefined : Math.round((nowMs - resolvedAtMs) / 1_000),
        failure: entry?.failure,
      };
    });
  }
}

const passingHosts = (services: Snapshot["services"]): string[] =>
  services.flatMap(({ host, undeclaredPorts }) => (undeclaredPorts === "host" ? host : []));

const emptyEntry = (): CacheEntry => ({
  addressTable: Array.from({ length: ADDRESSES_PER_NAME_MAX }, () => undefined),
  first: undefined,
  resolvedAtMs: undefined,
  ttlSeconds: undefined,
  resolver: undefined,
  refused: [],
  failure: undefined,
});

const addressesOf = ({ addressTable }: CacheEntry): string[] =>
  addressTable.filter((address) => address !== undefined);

const resolvedHostOf = (name: string, { addressTable, first }: CacheEntry): ResolvedHost => ({
  name,
  positions: [...addressTable],
  first,
});
