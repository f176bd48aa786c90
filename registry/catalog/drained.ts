// Applies drains to the catalog. It runs after all sources have added their endpoints.

import { readServiceEntry } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { asDrained, isDrainedBy, WHOLE_HOST } from "#agent/api/session/drain.ts";
import type { CatalogEndpoint, CatalogService } from "#agent/api/session/session.ts";
import { addTo } from "#agent/base/add-to.ts";
import { advertisableAddress } from "./addresses.ts";
import type { CatalogHost, CatalogView } from "./catalog.ts";
import { canonicalHost } from "./draft.ts";

/** `host` is empty for an endpoint that belongs to no Workload. */
export type EndpointOwner = Pick<CatalogEndpoint, "host" | "namespace" | "workload" | "address">;

function asUndrained(endpoint: CatalogEndpoint): CatalogEndpoint {
  const { isDrained, isUnready: _, ...ready } = endpoint;
  return isDrained ? ready : endpoint;
}

export class Drains {
  readonly #byHost = new Map<string, readonly string[]>();
  /** The addresses of wholly drained hosts, unless another host has them too. */
  readonly #addresses: Set<string>;

  constructor(hosts: readonly CatalogHost[]) {
    for (const { name, drained } of hosts)
      if (drained !== undefined) this.#byHost.set(name, drained);
    const isWhole = ({ drained }: CatalogHost) => drained?.includes(WHOLE_HOST);
    this.#addresses = new Set(hosts.filter(isWhole).flatMap(({ addresses }) => addresses));
    if (this.#addresses.size === 0) return;
    for (const host of hosts)
      if (!isWhole(host)) for (const address of host.addresses) this.#addresses.delete(address);
  }

  has({ host, namespace, workload, address }: EndpointOwner): boolean {
    return host === ""
      ? this.#hasAddress(address)
      : isDrainedBy(this.#byHost.get(host), `${namespace}/${workload}`);
  }

  #hasAddress(address: string): boolean {
    return this.#addresses.has(advertisableAddress(address) ?? address);
  }

  mark(endpoints: readonly CatalogEndpoint[]): readonly CatalogEndpoint[] {
    if (this.#byHost.size === 0) return endpoints;
    return endpoints.map((endpoint) => (this.has(endpoint) ? asDrained(endpoint) : endpoint));
  }

  /** The catalog with these drains instead of its own. */
  applyTo(catalog: CatalogView, resources: readonly ResourceDocument[]): CatalogView {
    const services = catalog.services.map(({ drainedAddresses: _, ...service }) => service);
    const endpoints = new Map(
      Array.from(catalog.endpoints, ([host, all]) => [host, this.mark(all.map(asUndrained))]),
    );
    return { ...catalog, services: this.markEntries(services, resources), endpoints };
  }

  /** Agents build the endpoints of ServiceEntries and WorkloadEntries, so their services list the drained addresses. */
  markEntries(
    services: CatalogService[],
    resources: readonly ResourceDocument[],
  ): CatalogService[] {
    if (this.#addresses.size === 0) return services;
    const drainedIn = (specs: readonly unknown[]): string[] =>
      (specs as { address: string }[])
        .map(({ address }) => address)
        .filter((address) => this.#hasAddress(address));
    const selectable = drainedIn(
      resources.filter(({ kind }) => kind === "WorkloadEntry").map(({ spec }) => spec),
    );
    const byService = new Map<string, string[]>();
    for (const document of resources.filter(({ kind }) => kind === "ServiceEntry")) {
      const { hosts, endpoints = [], workloadSelector } = readServiceEntry(document);
      for (const address of new Set(workloadSelector ? selectable : drainedIn(endpoints)))
        for (const host of hosts) addTo(byService, canonicalHost(host), address);
    }
    return services.map((service) => {
      const drainedAddresses = byService.get(service.host);
      return drainedAddresses === undefined ? service : { ...service, drainedAddresses };
    });
  }
}
