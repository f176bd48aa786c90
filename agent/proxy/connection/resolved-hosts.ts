// A data thread's copy of the DNS results for endpoints with host names. It receives addresses and
// reports which names are in use. One thread does the lookups (agent/proxy/dns/refresher.ts), and
// the main thread caches the last good result (agent/control/host/dns-cache.ts).
import { type Endpoint, slotsFrom } from "#agent/policy/clusters.ts";
import type { ResolvedHost } from "#agent/policy/resolved-hosts.ts";

/**
 * Minimum interval between usage reports for a name. Far below the time after which a name counts
 * as unused.
 */
const REPORT_INTERVAL_MS = 30_000;
const USED_NAMES_MAX = 8_192;

export class ResolvedHosts {
  readonly #resolved = new Map<string, ResolvedHost>();
  readonly #usedMs = new Map<string, number>();
  readonly #reportUse: (name: string) => void;

  constructor(reportUse: (name: string) => void) {
    this.#reportUse = reportUse;
  }

  /** Returns undefined if there is no result yet, not even a negative one. */
  find(name: string): ResolvedHost | undefined {
    return this.#resolved.get(name);
  }

  use(name: string, nowMs: number): void {
    const before = this.#usedMs.get(name);
    if (before !== undefined && nowMs - before < REPORT_INTERVAL_MS) return;
    // Bounded because clients may choose names. Reporting a name twice does no harm.
    if (this.#usedMs.size >= USED_NAMES_MAX) this.#usedMs.clear();
    this.#usedMs.set(name, nowMs);
    this.#reportUse(name);
  }

  update(resolved: ResolvedHost): void {
    if (resolved.positions === undefined) {
      this.#resolved.delete(resolved.name);
      this.#usedMs.delete(resolved.name);
    } else this.#resolved.set(resolved.name, resolved);
  }
}

/** Expands an endpoint whose address is a host name into the endpoints to dial. */
export function endpointsAt(
  endpoint: Endpoint,
  resolved: ResolvedHost | undefined,
): readonly Endpoint[] {
  const { lookup, port } = endpoint;
  if (lookup === undefined || resolved === undefined) return [];
  if (lookup.takes === "first") {
    // The other addresses are fallbacks, which only a connection can use.
    const others = endpoint.isUdp === true ? [] : (resolved.positions ?? []);
    return [...new Set([resolved.first, ...others])].flatMap((address) =>
      address === undefined ? [] : { ...endpoint, ...addressFields(address, port) },
    );
  }
  return (resolved.positions ?? []).flatMap((address, index) => {
    const first = lookup.slots[index];
    if (address === undefined || first === undefined) return [];
    return [{ ...endpoint, ...addressFields(address, port), slots: slotsFrom(first) }];
  });
}

const addressFields = (address: string, port: number): Pick<Endpoint, "id" | "address"> => ({
  id: address.includes(":") ? `[${address}]:${port}` : `${address}:${port}`,
  address,
});
