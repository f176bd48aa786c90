// Reconciles the mesh's nodes in Consul's catalog against a cache of what the publishing server
// last read or wrote. Each write is an entry in Consul's Raft log, so only differences are written,
// even after a restart or failover. An item that Consul rejects never blocks the others.
import { canonicalJson } from "#agent/api/resource.ts";
import { ConsulFailure } from "#agent/io/consul/failure.ts";
import type {
  CheckRegistration,
  ConsulCatalogApi,
  NodeRegistration,
  ServiceRegistration,
} from "#registry/consul/catalog-api.ts";
import { MESH_META_KEY } from "./consul-discovery.ts";

export const CHECK_ID = "ironmesh-agent";

export interface DesiredNode {
  readonly node: NodeRegistration;
  readonly check: CheckRegistration;
  /** By id. */
  readonly services: Map<string, ServiceRegistration>;
}

interface CachedNode {
  /** Canonical JSON, as in `services`. */
  node: string;
  status: string | undefined;
  /** By id. Undefined: they have not been read since the comparison started. */
  services: Map<string, string> | undefined;
}

type Api = Pick<
  ConsulCatalogApi,
  "nodes" | "statusesOf" | "servicesOn" | "register" | "deregister"
>;

/** Methods reject with ConsulFailure if Consul does not respond. Call forget() then. */
export class ConsulNodes {
  readonly #api: Api;
  #cached = new Map<string, CachedNode>();
  /** The message for each rejected write, by node and service id. write() skips them. */
  readonly #rejected = new Map<string, string>();

  constructor(api: Api) {
    this.#api = api;
  }

  /** True once write() has read the services of all nodes in the last comparison. */
  get isCompared(): boolean {
    return [...this.#cached].every(
      ([name, { services }]) => services !== undefined || this.#rejected.has(name),
    );
  }

  forget(): void {
    this.#cached.clear();
    this.#rejected.clear();
  }

  /** One message for each node and service that Consul has rejected, sorted. */
  get rejections(): readonly string[] {
    return [...new Set(this.#rejected.values())].sort();
  }

  /** Makes the next write() try the rejected items again. */
  retryRejected(): void {
    this.#rejected.clear();
  }

  /** Runs one item's write. False: Consul has rejected it, now or earlier. */
  async #attempt(key: string, item: string, write: () => Promise<void>): Promise<boolean> {
    if (this.#rejected.has(key)) return false;
    try {
      await write();
      return true;
    } catch (cause) {
      if (!(cause instanceof ConsulFailure && cause.hasResponse)) throw cause;
      this.#rejected.set(key, `cannot publish ${item}: ${cause.message}; ${cause.hint}`);
      return false;
    }
  }

  /** Reads the mesh's nodes and their checks, and returns their number. write() reads their services. */
  async startComparison(): Promise<number> {
    const ours = (await this.#api.nodes()).filter(
      ({ nodeMeta }) => nodeMeta[MESH_META_KEY] === "1",
    );
    const statuses = await this.#api.statusesOf(CHECK_ID);
    this.#cached = new Map(
      ours.map((one) => [
        one.node,
        { node: canonicalJson(one), status: statuses.get(one.node), services: undefined },
      ]),
    );
    return ours.length;
  }

  /**
   * Reconciles Consul to `desired`, node by node, while `hasTime` is true. Returns false if time
   * ran out. With `keepsPassing`, no check changes to critical.
   */
  async write(
    desired: ReadonlyMap<string, DesiredNode>,
    keepsPassing: boolean,
    hasTime: () => boolean,
  ): Promise<boolean> {
    for (const name of new Set([...this.#cached.keys(), ...desired.keys()])) {
      if (!hasTime()) return false;
      const desiredNode = desired.get(name);
      await this.#attempt(name, `node ${name}`, async () => {
        if (desiredNode !== undefined) return await this.#writeNode(desiredNode, keepsPassing);
        await this.#api.deregister(name);
        this.#cached.delete(name);
      });
    }
    return true;
  }

  async #writeNode({ node, check, services }: DesiredNode, keepsPassing: boolean): Promise<void> {
    const api = this.#api;
    const cached = this.#cached.getOrInsertComputed(node.node, () => ({
      node: "",
      status: undefined,
      services: new Map(),
    }));
    const text = canonicalJson(node);
    const isSpared = keepsPassing && cached.status === "passing";
    if (cached.node !== text || (cached.status !== check.status && !isSpared)) {
      await api.register(node, isSpared ? {} : { check });
      cached.node = text;
      if (!isSpared) cached.status = check.status;
    }
    cached.services ??= new Map(
      (await api.servicesOn(node.node)).map((one) => [one.id, canonicalJson(one)]),
    );
    await this.#writeServices(node, services, cached.services);
  }

  async #writeServices(
    node: NodeRegistration,
    desired: DesiredNode["services"],
    cached: Map<string, string>,
  ): Promise<void> {
    for (const id of cached.keys()) {
      if (desired.has(id)) continue;
      const deregister = () => this.#api.deregister(node.node, id);
      if (await this.#attempt(`${node.node} ${id}`, `the removal of ${id}`, deregister))
        cached.delete(id);
    }
    for (const [id, service] of desired) {
      const text = canonicalJson(service);
      if (cached.get(id) === text) continue;
      const register = () => this.#api.register(node, { service });
      if (await this.#attempt(`${node.node} ${id}`, `service ${service.service}`, register))
        cached.set(id, text);
    }
  }
}
