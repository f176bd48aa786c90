// Name index of one config version. The server uses it to validate hosts' traffic reports and to
// resolve names in the graph. It is built only from resources and grants, never from what a host
// reports.

import { readServiceEntry, readTaskWorkload, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { EXPECTED_STATUSES, parseStatuses } from "#agent/api/schema/expected-statuses.ts";
import { hostIdentity, spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import type { CatalogEndpoint, CatalogService } from "#agent/api/session/session.ts";
import { trustDomainOf } from "#agent/policy/authz/identity-parts.ts";
import { dynamicServiceOf } from "#agent/policy/lookup/dynamic-names.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { CatalogView } from "#registry/catalog/catalog.ts";
import { canonicalHost, serviceHostOf } from "#registry/catalog/draft.ts";
import type { MeshState } from "#registry/store/store.ts";
import { baseOf, documentsOf, ofKind } from "./document-index.ts";
import { memo } from "./incremental.ts";
import { importsOf, partnersIn, type StoredImport, type StoredPartner } from "./partners.ts";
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
  #expectedStatuses: ReturnType<typeof expectedStatusesIn> | undefined;
  #imports: ReturnType<typeof importsOf> | undefined;
  readonly resources: readonly ResourceDocument[];
  readonly services: ReadonlyMap<string, CatalogService>;
  /** By the service's host. Includes the unready ones. */
  readonly endpoints: ReadonlyMap<string, readonly CatalogEndpoint[]>;
  readonly catalog: Pick<CatalogView, "services" | "endpoints">;
  readonly pods: PodIndex;
  readonly partners: readonly StoredPartner[];
  readonly #readyEndpoints = new Map<string, readonly CatalogEndpoint[]>();
  readonly #names: ReturnType<typeof namesOf>;

  constructor(
    { resources, hosts }: Pick<MeshState, "resources" | "hosts">,
    catalog: Pick<CatalogView, "services" | "endpoints">,
    trustDomain: string,
  ) {
    this.resources = documentsOf(resources);
    this.services = servicesByHost(catalog.services);
    this.endpoints = catalog.endpoints;
    this.catalog = catalog;
    this.pods = new PodIndex(
      ofKind(this.resources, "KubernetesCluster"),
      this.endpoints,
      trustDomain,
    );
    this.partners = partnersIn(this.resources);
    this.#names = namesOf(ofKind(this.resources, "Workload"), hosts, trustDomain);
  }

  workload(namespace: string, name: string): WorkloadFacts | undefined {
    return this.#names.workloads.get(`${namespace}/${name}`);
  }
  /** By `NAMESPACE/NAME`. */
  workloadNamed(name: string): WorkloadFacts | undefined {
    return this.#names.workloads.get(name);
  }
  /** The services that an endpoint backs: its own, and those of the ServiceEntries that select it. */
  servicesOf(
    endpoint:
      | Pick<WorkloadFacts, "namespace" | "labels" | "services" | "dynamicService">
      | undefined,
  ): readonly string[] {
    if (endpoint === undefined) return [];
    this.#entries ??= selectingEntriesIn(ofKind(this.resources, "ServiceEntry"));
    const selecting = (this.#entries.get(endpoint.namespace) ?? []).filter(({ labels }) =>
      labelsMatch(labels, endpoint.labels),
    );
    return endpoint.services.concat(
      endpoint.dynamicService ?? [],
      selecting.flatMap(({ hosts }) => hosts),
    );
  }
  /** The statuses that any declaration of the service lists as expected. */
  expectedStatusesOf(service: string): ReadonlySet<number> | undefined {
    this.#expectedStatuses ??= expectedStatusesIn(baseOf(this.resources));
    return this.#expectedStatuses.get(service);
  }
  /** Several workloads may share a service account. */
  workloadsOf(identity: string): readonly WorkloadFacts[] {
    return this.#names.byIdentity.get(identity) ?? [];
  }
  /** The member host with this identity. */
  hostOf(identity: string): string | undefined {
    return this.#names.hostByIdentity.get(identity);
  }
  /** The name of the connected partner that has this identity. */
  partnerOf(identity: string): string | undefined {
    const domain = trustDomainOf(identity);
    return this.partners.find(({ name }) => name === domain)?.name;
  }
  /** Undefined unless a partner exports this service. The catalog lacks its endpoints. */
  imported(service: string): StoredImport | undefined {
    this.#imports ??= importsOf(this.partners);
    return this.#imports.get(service);
  }
  get hostCount(): number {
    return this.#names.hostByIdentity.size;
  }
  get workloads(): IterableIterator<WorkloadFacts> {
    return this.#names.workloads.values();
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

const servicesByHost = memo(
  (services: readonly CatalogService[]) => new Map(services.map((one) => [one.host, one])),
);

const namesOf = memo(
  (documents: readonly ResourceDocument[], hosts: MeshState["hosts"], trustDomain: string) => {
    const grants = new Map(hosts.map(({ name, serviceAccounts }) => [name, serviceAccounts]));
    const all = documents.map((document) => workloadFacts(document, grants, trustDomain));
    return {
      workloads: new Map(all.map((facts) => [`${facts.namespace}/${facts.name}`, facts])),
      byIdentity: Map.groupBy(all, ({ identity }) => identity),
      hostByIdentity: new Map(hosts.map(({ name }) => [hostIdentity(trustDomain, name), name])),
    };
  },
);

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

/** By the service's host. */
const expectedStatusesIn = memo((resources: readonly ResourceDocument[]) => {
  const found = new Map<string, Set<number>>();
  for (const document of resources) {
    const { annotations, namespace } = document.metadata;
    const text = annotations?.[EXPECTED_STATUSES];
    const statuses = text === undefined ? undefined : parseStatuses(text);
    if (statuses === undefined) continue;
    const hosts =
      document.kind === "ServiceEntry"
        ? readServiceEntry(document).hosts.map(canonicalHost)
        : (
            (document.kind === "Workload" ? readWorkload : readTaskWorkload)(document).services ??
            []
          ).map(({ name }) => serviceHostOf(name, namespace));
    for (const host of hosts) found.set(host, new Set([...(found.get(host) ?? []), ...statuses]));
  }
  return found;
});

/** By namespace. */
function selectingEntriesIn(resources: readonly ResourceDocument[]) {
  const entries = resources.flatMap((entry) => {
    const { hosts, workloadSelector } = readServiceEntry(entry);
    if (workloadSelector === undefined) return [];
    const { labels = {} } = workloadSelector;
    return { namespace: entry.metadata.namespace, labels, hosts: hosts.map(canonicalHost) };
  });
  return Map.groupBy(entries, ({ namespace }) => namespace);
}
