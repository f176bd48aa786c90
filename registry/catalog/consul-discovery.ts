// Discovers services from Consul's catalog. These results are distrusted:
// - A read fails, or Consul's own service is missing (a token without read access gets 200 and a
//   filtered list). Nothing changes.
// - One service cannot be read. It keeps its last instances, and blocks no other service.
// - The checks of all instances of a service fail. Its last instances stay, since the checks may be
//   at fault. An instance that an operator deregisters or puts into maintenance never stays.
// - An instance has a host-local address such as loopback. It is dropped, or a registration could
//   make every host dial its own local services. A service with no other instance is not imported.

import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { forEachConcurrently } from "#agent/base/for-each-concurrently.ts";
import type { Log } from "#agent/base/log.ts";
import { Serial } from "#agent/base/serial.ts";
import { ConsulFailure } from "#agent/io/consul/failure.ts";
import type { ConsulCatalogApi } from "#registry/consul/catalog-api.ts";
import type { Blocking, Indexed } from "#registry/consul/client.ts";
import { type WatchDeps, watch } from "#registry/consul/watch.ts";
import { isDialable, serviceOf, withOnly } from "./consul-instances.ts";
import { ConsulReads } from "./consul-reads.ts";

/** A service that Consul no longer lists keeps its name and ports for this long. */
export const FORGET_AFTER_MS = 600_000;
/** The excess is dropped, and logged. */
export const DISCOVERED_SERVICES_MAX = 2_000;
/** Minimum interval between two refreshes that one watch causes. */
export const REFRESH_INTERVAL_MS = 1_000;
/** A change of the token's policy moves no index, so cached reads expire. */
const CACHE_MS_MAX = 300_000;
const CONCURRENT_READS = 8;
/** Meta key that marks every node and service that the mesh registers. */
export const MESH_META_KEY = "ironmesh";
const CANARY = "consul";
/** Names that are never imported. `localhost` always means the local host (RFC 6761 6.3). */
const IGNORED_NAMES = [CANARY, "localhost"];
const NODES_FILTERED = `the Consul token cannot read Consul's own nodes; give it \`node_prefix "" { policy = "read" }\``;
const NAME = /^(?!.*--)[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;

export interface DiscoveryDeps extends WatchDeps {
  readonly api: ConsulCatalogApi;
  readonly log: Log;
  /** The discovered services that are currently stored. */
  known(): Promise<readonly DiscoveredService[]>;
  /** Stores the difference between `found` and the known services. `notes` name unreadable ones. */
  discover(found: readonly DiscoveredService[], notes: readonly string[]): Promise<void>;
  /** Called for each failed read. Discovery continues. */
  onFailure?(cause: Error): void;
}

/** Watches Consul's catalog until the returned function is called. */
export function discoverServices(deps: DiscoveryDeps): () => void {
  const discovery = new Discovery(deps);
  const onFailure = (cause: Error): void => discovery.reportFailure(cause);
  const watched = { onValue: () => discovery.refresh(), onFailure };
  const { api } = deps;
  const reads: readonly ((blocking: Blocking) => Promise<Indexed<unknown>>)[] = [
    (blocking) => api.services(blocking),
    (blocking) => api.anyCheck(blocking),
    (blocking) => api.anyNode(blocking),
  ];
  const stops = reads.map((read) =>
    watch({ ...watched, read, intervalMinMs: REFRESH_INTERVAL_MS }, deps),
  );
  return () => {
    for (const stop of stops) stop();
  };
}

class Discovery {
  readonly #deps: DiscoveryDeps;
  readonly #missingSinceMs = new Map<string, number>();
  readonly #serial = new Serial();
  readonly #reads: ConsulReads;
  #lastError: string | undefined;

  constructor(deps: DiscoveryDeps) {
    this.#deps = deps;
    this.#reads = new ConsulReads(deps.api);
  }

  /**
   * Rereads the changed services, one refresh at a time. Rejects, and changes nothing, if Consul is
   * unavailable or its response is filtered.
   */
  refresh(): Promise<void> {
    return this.#serial.run(() => this.#refresh());
  }

  reportFailure(cause: Error | ConsulFailure): void {
    this.#deps.onFailure?.(cause);
    if (this.#lastError === cause.message) return;
    this.#lastError = cause.message;
    this.#deps.log.warn("cannot read services from Consul; keeping the last known ones", {
      cause: cause.message,
      hint: "hint" in cause ? cause.hint : undefined,
    });
  }

  async #refresh(): Promise<void> {
    const { api, clock, log } = this.#deps;
    const { value: names, index = clock.nowMs() } = await api.services();
    if (!names.includes(CANARY)) throw new FilteredResponseError();
    // A token that may not read nodes gets every service without instances.
    const readsNodes = async () => (await api.instances(CANARY)).length > 0;
    const couldReadNodes = await readsNodes();
    const [reads, period] = [this.#reads, Math.floor(clock.nowMs() / CACHE_MS_MAX)];
    await reads.dropOutdated(`${index} ${(await api.anyNode()).index} ${couldReadNodes} ${period}`);
    const valid = names.filter((name) => !IGNORED_NAMES.includes(name) && NAME.test(name));
    const wanted = (await withoutMeshServices(reads, valid)).sort();
    if (wanted.length > DISCOVERED_SERVICES_MAX)
      log.warn("too many services in Consul; ignoring the excess", {
        services: wanted.length,
        limit: DISCOVERED_SERVICES_MAX,
      });
    const seen = new Map<string, DiscoveredService>();
    const before = new Map((await this.#deps.known()).map((one) => [one.name, one]));
    const notes: string[] = [];
    const withinLimit = wanted.slice(0, DISCOVERED_SERVICES_MAX);
    await forEachConcurrently(CONCURRENT_READS, withinLimit, async (name) => {
      const service = await readService(reads, name, before.get(name)).catch((cause: unknown) => {
        if (!(cause instanceof ConsulFailure && cause.hasResponse && cause.is !== "unreachable"))
          throw cause;
        notes.push(`service ${name} keeps its last instances: ${cause.message}`);
        return before.get(name);
      });
      if (service === "host_local") {
        notes.push(
          `service ${name} is left to Consul's DNS: other hosts cannot dial its addresses`,
        );
        before.delete(name);
      } else if (service !== undefined) seen.set(name, service);
    });
    const unlisted = [...before.values()].filter(
      (one) => one.endpoints.length > 0 && !seen.has(one.name),
    );
    if (unlisted.length > 0 && !(couldReadNodes && (await readsNodes())))
      for (const service of unlisted) {
        notes.push(`service ${service.name} keeps its last instances: ${NODES_FILTERED}`);
        seen.set(service.name, service);
      }
    await this.#deps.discover(
      mergeDiscovered(before, seen, this.#missingSinceMs, clock.nowMs()),
      notes,
    );
    if (this.#lastError !== undefined) log.info("reading services from Consul works again");
    this.#lastError = undefined;
  }
}

/** Undefined: the service has only the mesh's own registrations. */
async function readService(reads: ConsulReads, name: string, previous?: DiscoveredService) {
  const instances = (await reads.instances(name)).filter(
    ({ meta }) => meta[MESH_META_KEY] === undefined,
  );
  if (instances.length === 0) return undefined;
  return instances.some(isDialable) ? serviceOf(name, instances, previous) : "host_local";
}

/**
 * Filters out services that only the mesh has published, if that takes fewer requests than reading
 * them all. Otherwise every catalog change would reread thousands of the mesh's own services.
 */
async function withoutMeshServices(reads: ConsulReads, names: string[]): Promise<string[]> {
  if (names.length <= CONCURRENT_READS) return names;
  const nodes = await reads.nodes(`${MESH_META_KEY} not in Meta`);
  if (nodes.length >= names.length) return names;
  const found = new Set<string>();
  await forEachConcurrently(
    CONCURRENT_READS,
    nodes.map(({ node }) => node),
    async (node) => {
      for (const { service } of await reads.servicesOn(node)) found.add(service);
    },
  );
  return names.filter((name) => found.has(name));
}

/**
 * Merges a fresh read into the known services. `missingSinceMs` persists between calls and records
 * when Consul stopped listing each service.
 */
export function mergeDiscovered(
  before: ReadonlyMap<string, DiscoveredService>,
  seen: ReadonlyMap<string, DiscoveredService>,
  missingSinceMs: Map<string, number>,
  nowMs: number,
): DiscoveredService[] {
  for (const name of [...missingSinceMs.keys()])
    if (seen.has(name) || !before.has(name)) missingSinceMs.delete(name);
  const merged = new Map(seen);
  for (const [name, service] of before) {
    if (seen.has(name)) continue;
    const sinceMs = missingSinceMs.getOrInsert(name, nowMs);
    if (nowMs - sinceMs < FORGET_AFTER_MS) merged.set(name, withOnly(service, []));
  }
  return [...merged.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
}

/** Consul's response omits its own service, so the token lacks read access. */
class FilteredResponseError extends Error {
  readonly hint =
    'give the server\'s Consul token `service_prefix "" { policy = "read" }` and `node_prefix "" { policy = "read" }`';

  constructor() {
    super("the Consul token cannot read services: the catalog omits Consul's own service");
  }
}
