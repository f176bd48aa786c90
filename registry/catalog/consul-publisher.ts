// Publishes the mesh's services to Consul's catalog for other Consul clients. Each host gets a
// separate node `ironmesh-HOST`, because a Consul agent removes unknown services from its own node.
// Each endpoint is a service on that node, healthy while the host's agent is connected to a server.
//
// Only the server that holds a lock writes. Every server lists its connected hosts under its Consul
// session. The mesh never trusts the published data when reading it back.
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import type { CatalogEndpoint, CatalogService } from "#agent/api/session/session.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { ConsulCatalogApi, ServiceRegistration } from "#registry/consul/catalog-api.ts";
import type { ConsulClient } from "#registry/consul/client.ts";
import type { WatchDeps } from "#registry/consul/watch.ts";
import { MESH_META_KEY } from "./consul-discovery.ts";
import { CHECK_ID, ConsulNodes, type DesiredNode } from "./consul-nodes.ts";

/** Interval of the publish loop, and so the delay before Consul sees a change. */
export const PUBLISH_INTERVAL_MS = 1_000;
/** A dead server is noticed after at most twice this time. Consul's minimum is 10 s. */
const SESSION_TTL_MS = 10_000;
const RENEW_EVERY_MS = 4_000;
/** Interval of the full comparison with Consul, which repairs entries that others have removed. */
const COMPARE_EVERY_MS = 60_000;
/**
 * Time limit on writing in one iteration, so that the session is renewed in time. The next
 * iteration continues.
 */
const WRITE_SLICE_MS = 2_000;
/** Interval at which rejected items are tried again. */
const RETRY_EVERY_MS = 10_000;
/** After a server is lost, its hosts have this long to reach another before their check fails. */
const FAILOVER_GRACE_MS = 15_000;
/** Consul's own limits for meta. */
const META_VALUE_CHARS_MAX = 512;
const META_LABELS_MAX = 32;
/** Consul rejects a larger weight. */
const WEIGHT_MAX = 65_535;
/** Limit on the rejections in the log and the status. */
const REJECTIONS_MAX = 20;
const NODE_PREFIX = "ironmesh-";

export interface PublisherDeps extends WatchDeps {
  readonly consul: ConsulClient;
  readonly api: ConsulCatalogApi;
  readonly log: Log;
  services(): Iterable<CatalogService>;
  endpointsOf(host: string): readonly CatalogEndpoint[];
  /** Changes whenever services or endpoints change. */
  version(): string;
  /** Hosts whose agents are connected to this server. */
  connectedHosts(): readonly string[];
  known(): Promise<readonly DiscoveredService[]>;
}

export class ConsulPublisher {
  readonly #prefix: string;
  readonly #deps: PublisherDeps;
  readonly #nodes: ConsulNodes;
  /** The keys of the other servers in the last iteration. */
  #others: readonly string[] = [];
  #graceUntilMs = Number.NEGATIVE_INFINITY;
  #session: string | undefined;
  #renewedAtMs = Number.NEGATIVE_INFINITY;
  #comparedAtMs = Number.NEGATIVE_INFINITY;
  #publishedHosts = "";
  /** This server held the lock at the last session renewal. */
  #isWriter = false;
  /** Fingerprint of the inputs of the last complete write. */
  #writtenFor = "";
  #retriedAtMs = Number.NEGATIVE_INFINITY;
  /** The items that Consul rejected in the last complete write. */
  rejections: readonly string[] = [];
  readonly #task: PeriodicTask;

  constructor(prefix: string, deps: PublisherDeps) {
    this.#prefix = prefix;
    this.#deps = deps;
    this.#nodes = new ConsulNodes(deps.api);
    this.#task = new PeriodicTask(
      {
        everyMs: PUBLISH_INTERVAL_MS,
        warning: { message: "failed to publish services to Consul's catalog" },
      },
      deps,
      () =>
        this.#tick().catch((cause) => {
          this.#forget(); // restarts any write in progress from the beginning
          throw cause;
        }),
    );
  }

  start(): void {
    void this.#task.request();
  }

  /** Stops and releases the lock, so that another server can write at once. */
  async stop(): Promise<void> {
    await this.#task.close();
    const session = this.#session;
    if (session !== undefined)
      await this.#deps.consul.destroySession(session).catch(() => undefined); // the session expires anyway
  }

  async #tick(): Promise<void> {
    const { consul } = this.#deps;
    const session = await this.#liveSession();
    const hostsJson = JSON.stringify([...this.#deps.connectedHosts()].sort());
    if (hostsJson !== this.#publishedHosts) {
      await consul.acquire(`${this.#prefix}/server/${session}`, hostsJson, session);
      this.#publishedHosts = hostsJson;
    }
    if (this.#isWriter) await this.#publish();
    else this.#forget();
  }

  async #publish(): Promise<void> {
    const { clock, version, known } = this.#deps;
    const seen = await this.#seenHosts();
    if (this.#nodes.isCompared && clock.nowMs() - this.#comparedAtMs >= COMPARE_EVERY_MS) {
      const count = await this.#nodes.startComparison();
      // The previous writer or Consul itself was lost, so hosts may be reconnecting to another
      // server.
      if (count > 0 && this.#comparedAtMs === Number.NEGATIVE_INFINITY) this.#startGrace();
      this.#comparedAtMs = clock.nowMs();
      this.#writtenFor = "";
    }
    const keepsPassing = clock.nowMs() < this.#graceUntilMs;
    const fingerprint = `${version()} ${keepsPassing} ${[...seen].sort().join()}`;
    const isRetryDue =
      this.rejections.length > 0 && clock.nowMs() - this.#retriedAtMs >= RETRY_EVERY_MS;
    if (isRetryDue && this.#writtenFor !== "") {
      this.#nodes.retryRejected();
      this.#retriedAtMs = clock.nowMs();
    } else if (fingerprint === this.#writtenFor) return;
    const desired = desiredNodes(this.#deps, seen, await known());
    const untilMs = clock.nowMs() + WRITE_SLICE_MS;
    const isDone = await this.#nodes.write(desired, keepsPassing, () => clock.nowMs() < untilMs);
    this.#writtenFor = isDone ? fingerprint : "";
    if (isDone) this.#reportRejections();
  }

  #reportRejections(): void {
    const before = new Set(this.rejections);
    this.rejections = this.#nodes.rejections.slice(0, REJECTIONS_MAX);
    for (const cause of this.rejections)
      if (!before.has(cause)) this.#deps.log.warn("Consul rejected a catalog entry", { cause });
  }

  #startGrace(): void {
    this.#graceUntilMs = this.#deps.clock.nowMs() + FAILOVER_GRACE_MS;
  }

  /** Drops the cached Consul state, which may be stale. */
  #forget(): void {
    this.#nodes.forget();
    this.rejections = [];
    this.#writtenFor = "";
    this.#comparedAtMs = Number.NEGATIVE_INFINITY;
  }

  async #liveSession(): Promise<string> {
    const { consul, clock } = this.#deps;
    const current = this.#session;
    if (current !== undefined && clock.nowMs() - this.#renewedAtMs < RENEW_EVERY_MS) return current;
    const isLive = current !== undefined && (await consul.renewSession(current));
    if (!isLive) this.#publishedHosts = "";
    const session = isLive
      ? current
      : await consul.createSession("ironmesh config server", SESSION_TTL_MS);
    this.#session = session;
    this.#renewedAtMs = clock.nowMs();
    this.#isWriter = await this.#holdsLock(session);
    return session;
  }

  /** Reads the lock before acquiring it, because each attempt to acquire is a Raft write. */
  async #holdsLock(session: string): Promise<boolean> {
    const key = `${this.#prefix}/publisher`;
    const holder = (await this.#deps.consul.getKey(key)).value?.session;
    if (holder !== undefined) return holder === session;
    return this.#deps.consul.acquire(key, session, session);
  }

  /** Hosts connected to any live server. */
  async #seenHosts(): Promise<ReadonlySet<string>> {
    const others = await this.#readOthers();
    if (this.#others.some((key) => !others.has(key))) this.#startGrace();
    this.#others = [...others.keys()];
    return new Set([...this.#deps.connectedHosts(), ...[...others.values()].flat()]);
  }

  /**
   * Hosts connected to other servers, at most a few seconds stale. The data is unauthenticated:
   * never use it to grant access. Rejects with ConsulFailure.
   */
  async seenByOthers(): Promise<ReadonlySet<string>> {
    return new Set([...(await this.#readOthers()).values()].flat());
  }

  /** The hosts of each other server, by its key. */
  async #readOthers(): Promise<ReadonlyMap<string, readonly string[]>> {
    const below = `${this.#prefix}/server/`;
    const { value } = await this.#deps.consul.getBelow(below);
    const others = value.filter(({ key }) => key !== below + this.#session);
    return new Map(others.map(({ key, value: text }) => [key, namesOf(text)]));
  }
}

/** The desired catalog entries, by node name. */
function desiredNodes(
  { services, endpointsOf }: Pick<PublisherDeps, "services" | "endpointsOf">,
  seen: ReadonlySet<string>,
  discovered: readonly DiscoveredService[],
): Map<string, DesiredNode> {
  const desired = new Map<string, DesiredNode>();
  const registered = new Set(
    discovered.flatMap(({ name, endpoints }) =>
      endpoints.map(({ address, port }) => `${name} ${address} ${port}`),
    ),
  );
  const hostByName = new Map<string, string>();
  for (const service of services()) {
    if (service.name.includes(".")) continue; // a ServiceEntry's host: Consul cannot resolve such a name
    for (const endpoint of endpointsOf(service.host)) {
      if (!endpoint.hasAgent || endpoint.calledAs !== undefined) continue;
      numbersOf(endpoint).forEach(({ port, targetPort }, i) => {
        const name = consulName(service, i === 0 ? undefined : port);
        // Consul's names are flat. On a collision, the first service in host order wins.
        if ((hostByName.get(name) ?? service.host) !== service.host) return;
        hostByName.set(name, service.host);
        if (registered.has(`${name} ${endpoint.address} ${targetPort}`)) return; // already registered by its own Consul agent
        const on = nodeOf(desired, endpoint, seen);
        const registration = registrationOf(name, service, endpoint, targetPort);
        on.services.set(registration.id, registration);
      });
    }
  }
  return desired;
}

/** Deduplicates ports by number, because Consul does not distinguish TCP from UDP. */
const numbersOf = ({ ports }: CatalogEndpoint): CatalogEndpoint["ports"] =>
  ports.filter(({ port }, i) => ports.findIndex((one) => one.port === port) === i);

function nodeOf(
  desired: Map<string, DesiredNode>,
  { host, address }: CatalogEndpoint,
  seen: ReadonlySet<string>,
): DesiredNode {
  const name = NODE_PREFIX + host;
  return desired.getOrInsertComputed(name, () => {
    const isSeen = seen.has(host);
    return {
      node: { node: name, address, nodeMeta: { [MESH_META_KEY]: "1", "external-node": "true" } },
      check: {
        checkId: CHECK_ID,
        name: "ironmesh agent",
        status: isSeen ? "passing" : "critical",
        output: isSeen ? "connected to a config server" : "connected to no config server",
      },
      services: new Map(),
    };
  });
}

/** NAME in `default`, NAME-NAMESPACE elsewhere. Ports after the first get the suffix -PORT. */
function consulName({ name, namespace }: CatalogService, port: number | undefined): string {
  const base = namespace === "default" ? name : `${name}-${namespace}`;
  return port === undefined ? base : `${base}-${port}`;
}

function registrationOf(
  name: string,
  service: CatalogService,
  endpoint: CatalogEndpoint,
  port: number,
): ServiceRegistration {
  const { workload, namespace, serviceAccount, address, labels } = endpoint;
  const meta: Record<string, string> = {
    [MESH_META_KEY]: "1",
    "ironmesh-service": service.host,
    "ironmesh-namespace": namespace,
    "ironmesh-workload": workload,
    "ironmesh-service-account": serviceAccount,
  };
  // Consul does not allow dots or slashes in meta keys.
  for (const [label, value] of Object.entries(labels).slice(0, META_LABELS_MAX))
    if (/^[A-Za-z0-9_-]{1,100}$/.test(label))
      meta[`label-${label}`] = value.slice(0, META_VALUE_CHARS_MAX);
  const version = labels["version"];
  const tags = version !== undefined && /^[a-z0-9-]{1,63}$/.test(version) ? [version] : [];
  const hash = sha256Hex(`${namespace}/${workload} ${address} ${port}`);
  const id = `ironmesh-${name}-${hash.slice(0, 12)}`;
  const weight = Math.min(endpoint.weight, WEIGHT_MAX);
  return { id, service: name, address, port, tags, meta, weight };
}

function namesOf(text: string): readonly string[] {
  const names = tryParseJson(text);
  if (!Array.isArray(names)) return []; // not written by a server: ignore it
  return names.filter((name) => typeof name === "string");
}
