// Caches the reads of one state of Consul's registrations, so that a changed check costs a request
// only for its own services, and a failed refresh keeps its progress. Consul does not report which
// service has a new or removed instance, so such a change empties the cache.
import {
  type Check,
  type ConsulCatalogApi,
  healthOf,
  type Instance,
  type NodeRegistration,
  type ServiceRegistration,
} from "#registry/consul/catalog-api.ts";

/** Methods reject like those of ConsulCatalogApi. */
export class ConsulReads {
  readonly #api: ConsulCatalogApi;
  readonly #instances = new Map<string, readonly Instance[]>();
  readonly #servicesOn = new Map<string, readonly ServiceRegistration[]>();
  readonly #nodes = new Map<string, readonly NodeRegistration[]>();
  #version = "";

  constructor(api: ConsulCatalogApi) {
    this.#api = api;
  }

  /**
   * Another `version` of the registrations empties the cache. Otherwise this drops each service in
   * which the health of an instance differs from Consul's current checks.
   */
  async dropOutdated(version: string): Promise<void> {
    if (version !== this.#version) {
      for (const cache of [this.#instances, this.#servicesOn, this.#nodes]) cache.clear();
      this.#version = version;
      return;
    }
    const failing = Map.groupBy(await this.#api.checks('Status != "passing"'), ({ Node }) => Node);
    const isCurrent = ({ node, id, status, isInMaintenance }: Instance): boolean => {
      const applies = ({ ServiceID }: Check) => ServiceID === "" || ServiceID === id;
      const now = healthOf(failing.get(node)?.filter(applies) ?? []);
      return now.status === status && now.isInMaintenance === isInMaintenance;
    };
    for (const [name, instances] of this.#instances)
      if (!instances.every(isCurrent)) this.#instances.delete(name);
  }

  instances(service: string): Promise<readonly Instance[]> {
    return cached(this.#instances, service, () => this.#api.instances(service));
  }

  servicesOn(node: string): Promise<readonly ServiceRegistration[]> {
    return cached(this.#servicesOn, node, () => this.#api.servicesOn(node));
  }

  nodes(filter: string): Promise<readonly NodeRegistration[]> {
    return cached(this.#nodes, filter, () => this.#api.nodes(filter));
  }
}

async function cached<T>(cache: Map<string, T>, key: string, read: () => Promise<T>): Promise<T> {
  const value = cache.get(key) ?? (await read());
  cache.set(key, value);
  return value;
}
