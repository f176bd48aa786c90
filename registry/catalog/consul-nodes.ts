// Reconciles the mesh's nodes in Consul's catalog against a cache of what the publishing server
// last read or wrote. Each write is an entry in Consul's Raft log, so only differences are written,
// even after a restart or failover.
import { canonicalJson } from "../../agent/api/resource.ts";
import type {
  CheckRegistration,
  ConsulCatalogApi,
  NodeRegistration,
  ServiceRegistration,
} from "../consul/catalog-api.ts";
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

/** Methods reject with ConsulFailure. Call forget() after a failure. */
export class ConsulNodes {
  readonly #api: Api;
  #cached = new Map<string, CachedNode>();

  constructor(api: Api) {
    this.#api = api;
  }

  /** True once write() has read the services of all nodes in the last comparison. */
  get isCompared(): boolean {
    return [...this.#cached.values()].every(({ services }) => services !== undefined);
  }

  forget(): void {
    this.#cached.clear();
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
      if (desiredNode !== undefined) await this.#writeNode(desiredNode, keepsPassing);
      else {
        await this.#api.deregister(name);
        this.#cached.delete(name);
      }
    }
    return true;
  }

  async #writeNode({ node, check, services }: DesiredNode, keepsPassing: boolean): Promise<void> {
    const api = this.#api;
    const cached = this.#cached.get(node.node) ?? {
      node: "",
      status: undefined,
      services: new Map(),
    };
    this.#cached.set(node.node, cached);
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
    for (const id of cached.services.keys()) {
      if (services.has(id)) continue;
      await api.deregister(node.node, id);
      cached.services.delete(id);
    }
    for (const [id, service] of services) {
      const described = canonicalJson(service);
      if (cached.services.get(id) !== described) await api.register(node, { service });
      cached.services.set(id, described);
    }
  }
}
