// The mesh's nodes in Consul's catalog, as the publishing server last read or wrote them. Each write is an entry in Consul's Raft log,
// so only differences are written, also after a restart or a takeover.
import { canonicalJson } from "../../agent/api/resource.ts";
import type {
  CheckRegistration,
  ConsulCatalogApi,
  NodeRegistration,
  ServiceRegistration,
} from "../consul/catalog-api.ts";
import { OURS } from "./consul-discovery.ts";

export const CHECK_ID = "ironmesh-agent";

export interface Wanted {
  readonly node: NodeRegistration;
  readonly check: CheckRegistration;
  /** By id. */
  readonly services: Map<string, ServiceRegistration>;
}

interface Held {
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

/** Methods reject with ConsulFailure; call forget() then. */
export class ConsulNodes {
  readonly #api: Api;
  #held = new Map<string, Held>();

  constructor(api: Api) {
    this.#api = api;
  }

  /** write() has read all nodes of the last comparison. */
  get isCompared(): boolean {
    return [...this.#held.values()].every(({ services }) => services !== undefined);
  }

  forget(): void {
    this.#held.clear();
  }

  /** Reads the mesh's nodes and their checks, and returns their number. write() reads their services. */
  async startComparison(): Promise<number> {
    const ours = (await this.#api.nodes()).filter(({ nodeMeta }) => nodeMeta[OURS] === "1");
    const statuses = await this.#api.statusesOf(CHECK_ID);
    this.#held = new Map(
      ours.map((one) => [
        one.node,
        { node: canonicalJson(one), status: statuses.get(one.node), services: undefined },
      ]),
    );
    return ours.length;
  }

  /** Makes Consul hold `wanted`, node by node, while `hasTime`. False: the time ran out. `keepsPassing`: no check changes to critical. */
  async write(
    wanted: ReadonlyMap<string, Wanted>,
    keepsPassing: boolean,
    hasTime: () => boolean,
  ): Promise<boolean> {
    for (const name of new Set([...this.#held.keys(), ...wanted.keys()])) {
      if (!hasTime()) return false;
      const want = wanted.get(name);
      if (want !== undefined) await this.#writeNode(want, keepsPassing);
      else {
        await this.#api.deregister(name);
        this.#held.delete(name);
      }
    }
    return true;
  }

  async #writeNode({ node, check, services }: Wanted, keepsPassing: boolean): Promise<void> {
    const api = this.#api;
    const held = this.#held.get(node.node) ?? { node: "", status: undefined, services: new Map() };
    this.#held.set(node.node, held);
    const text = canonicalJson(node);
    const isSpared = keepsPassing && held.status === "passing";
    if (held.node !== text || (held.status !== check.status && !isSpared)) {
      await api.register(node, isSpared ? {} : { check });
      held.node = text;
      if (!isSpared) held.status = check.status;
    }
    held.services ??= new Map(
      (await api.servicesOn(node.node)).map((one) => [one.id, canonicalJson(one)]),
    );
    for (const id of held.services.keys()) {
      if (services.has(id)) continue;
      await api.deregister(node.node, id);
      held.services.delete(id);
    }
    for (const [id, service] of services) {
      const described = canonicalJson(service);
      if (held.services.get(id) !== described) await api.register(node, { service });
      held.services.set(id, described);
    }
  }
}
