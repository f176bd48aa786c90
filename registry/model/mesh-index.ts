// Name index of one config version. The server uses it to validate hosts' traffic reports and to
// resolve names in the graph. It is built only from resources and grants, never from what a host
// reports.

import { readServiceEntry, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostIdentity, spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import type { CatalogEndpoint, CatalogService } from "#agent/api/session/session.ts";
import { addTo } from "#agent/base/add-to.ts";
import { dynamicServiceOf } from "#agent/policy/lookup/dynamic-names.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import { canonicalHost } from "#registry/catalog/draft.ts";
import type { MeshState } from "#registry/store/store.ts";
import { PodIndex } from "./pod-index.ts";

export interface WorkloadFacts {
  readonly name: string;
  readonly namespace: string;
  readonly identity: string;
  readonly labels: { readonly [name: string]: string };
  readonly isGateway: boolean;
  readonly declaredOn: readonly string[];
  /** The declared hosts whose grant includes the workload's account. */
  readonly hosts: ReadonlySet<string>;
  /** Canonical hosts, sorted. */
  readonly services: readonly string[];
  /** The name of its dynamic ports in traffic reports. It is not in the catalog. */
  readonly dynamicService?: string;
}

export class MeshIndex {
  #entries: ReturnType<typeof selectingEntriesIn> | undefined;
  readonly resources: readonly ResourceDocument[];
  readonly services: ReadonlyMap<string, CatalogService>;
  /** By the service's host. Includes the unready ones. */
  readonly endpoints: ReadonlyMap<string, readonly CatalogEndpoint[]>;
  readonly pods: PodIndex;
  readonly #readyEndpoints = new Map<string, readonly CatalogEndpoint[]>();
  readonly #workloads = new Map<string, WorkloadFacts>();
  readonly #byIdentity = new Map<string, WorkloadFacts[]>();
  readonly #hostByIdentity = new Map<string, string>();

  constructor(
    { resources, hosts }: Pick<MeshState, "resources" | "hosts">,
    catalog: Pick<CatalogView, "services" | "endpoints">,
    trustDomain: string,
  ) {
    this.resources = resources.map(({ document }) => document);
    this.services = new Map(catalog.services.map((service) => [service.host, service]));
    this.endpoints = catalog.endpoints;
    this.pods = new PodIndex(this.resources, this.endpoints, trustDomain);
    const grants = new Map(hosts.map(({ name, serviceAccounts }) => [name, serviceAccounts]));
    for (const name of grants.keys())
      this.#hostByIdentity.set(hostIdentity(trustDomain, name), name);
    for (const document of this.resources) {
      if (document.kind !== "Workload") continue;
      const facts = workloadFacts(document, grants, trustDomain);
      this.#workloads.set(`${facts.namespace}/${facts.name}`, facts);
      addTo(this.#byIdentity, facts.identity, facts);
    }
  }

  workload(namespace: string, name: string): WorkloadFacts | undefined {
    return this.#workloads.get(`${namespace}/${name}`);
  }
  /** By `NAMESPACE/NAME`. */
  workloadNamed(name: string): WorkloadFacts | undefined {
    return this.#workloads.get(name);
  }
  /** The services that an endpoint backs: its own, and those of the ServiceEntries that select it. */
  servicesOf(
    endpoint:
      | Pick<WorkloadFacts, "namespace" | "labels" | "services" | "dynamicService">
      | undefined,
  ): readonly string[] {
    if (endpoint === undefined) return [];
    this.#entries ??= selectingEntriesIn(this.resources);
    const selecting = (this.#entries.get(endpoint.namespace) ?? []).filter(({ labels }) =>
      labelsMatch(labels, endpoint.labels),
    );
    return endpoint.services.concat(
      endpoint.dynamicService ?? [],
      selecting.flatMap(({ hosts }) => hosts),
    );
  }
  /** Several workloads may share a service account. */
  workloadsOf(identity: string): readonly WorkloadFacts[] {
    return this.#byIdentity.get(identity) ?? [];
  }
  /** The member host with this identity. */
  hostOf(identity: string): string | undefined {
    return this.#hostByIdentity.get(identity);
  }
  get hostCount(): number {
    return this.#hostByIdentity.size;
  }
  get workloads(): IterableIterator<WorkloadFacts> {
    return this.#workloads.values();
  }
  /** The service's ready endpoints. Each call returns the same array, so callers can memoize. */
  endpointsOf(service: string): readonly CatalogEndpoint[] {
    const known = this.#readyEndpoints.get(service);
    if (known !== undefined) return known;
    const all = this.endpoints.get(service);
    if (all === undefined) return [];
    const ready = all.filter(({ isUnready }) => !isUnready);
    this.#readyEndpoints.set(service, ready);
    return ready;
  }
}

/** The empty index, used before the first version. */
export const EMPTY_MESH_INDEX = new MeshIndex(
  { resources: [], hosts: [] },
  { services: [], endpoints: new Map() },
  "",
);

function workloadFacts(
  document: ResourceDocument,
  grants: ReadonlyMap<string, readonly string[]>,
  trustDomain: string,
): WorkloadFacts {
  const { name, namespace, labels = {} } = document.metadata;
  const { serviceAccount, process, hosts, services = [], dynamicPorts } = readWorkload(document);
  const account = `${namespace}/${serviceAccount}`;
  return {
    name,
    namespace,
    identity: spiffeIdOf({ trustDomain, namespace, serviceAccount }),
    labels,
    isGateway: process?.agent === true,
    declaredOn: hosts,
    hosts: new Set(hosts.filter((host) => grants.get(host)?.includes(account))),
    services: services.map((service) => `${service.name}.${namespace}.mesh`).sort(),
    ...(dynamicPorts && { dynamicService: dynamicServiceOf(name, namespace).host }),
  };
}

/** By namespace. */
function selectingEntriesIn(resources: readonly ResourceDocument[]) {
  const entries = resources
    .filter(({ kind }) => kind === "ServiceEntry")
    .flatMap((entry) => {
      const { hosts, workloadSelector } = readServiceEntry(entry);
      if (workloadSelector === undefined) return [];
      const { labels = {} } = workloadSelector;
      return { namespace: entry.metadata.namespace, labels, hosts: hosts.map(canonicalHost) };
    });
  return Map.groupBy(entries, ({ namespace }) => namespace);
}
