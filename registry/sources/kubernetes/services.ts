// Converts a cluster's objects to discovered services. After a change of pods or slices, it converts
// only their Services again (docs/design/sources.md). Pure.
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { hostOfDiscovered } from "#registry/catalog/discovered.ts";
import type { Part } from "#registry/sources/source.ts";
import type { ClusterIndex } from "./cluster-index.ts";
import { keyOf, oldestFirst, type Service } from "./objects.ts";
import { ServiceRows, supportedPorts } from "./service-rows.ts";
import { type ReadyWaypoint, readyWaypoints, serviceOfWaypoint } from "./waypoints.ts";

export class ClusterServices {
  readonly #into: string | undefined;
  readonly #index: ClusterIndex;
  /** By keyOf(). */
  readonly #services = new Map<string, ServiceRows>();
  readonly #waypoints = new Map<string, readonly ReadyWaypoint[]>();
  #leftOut: string[] = [];

  /** `into` is the mesh namespace for all services. Undefined: each retains its Kubernetes namespace. */
  constructor(into: string | undefined, index: ClusterIndex) {
    this.#into = into;
    this.#index = index;
  }

  /** The Services of `unread` namespaces, and those with a waypoint there, keep their `stored` rows. */
  read(unread: readonly string[] = [], stored: readonly DiscoveredService[] = []): Part {
    const { services: changed, isWide } = this.#index.changes;
    this.#index.changes = { services: new Set(), isWide: false };
    if (isWide) this.#convertAll();
    else this.#update(changed);
    const services: DiscoveredService[] = [];
    const notes = [...this.#leftOut];
    for (const converted of this.#services.values()) {
      for (const row of converted.rows) services.push(row);
      for (const note of converted.notes) notes.push(note);
    }
    if (unread.length === 0) return { services, tasks: [], notes };
    return { services: this.#withStored(services, unread, stored), tasks: [], notes };
  }

  #withStored(
    rows: readonly DiscoveredService[],
    unread: readonly string[],
    stored: readonly DiscoveredService[],
  ): DiscoveredService[] {
    const { namespaces } = this.#index.objects;
    const frozen = new Set(unread.filter((namespace) => namespaces.has(namespace)));
    const isUnread = ({ owner = "", name }: DiscoveredService): boolean => {
      const waypoints = this.#services.get(`${owner}/${name}`)?.waypoints ?? [];
      return unread.includes(owner) || [...waypoints].some((key) => frozen.has(namespaceOf(key)));
    };
    const kept = stored
      .filter((row) => isUnread(row) && namespaces.has(row.owner ?? ""))
      .map((row) => this.#withoutReusedAddresses(row, unread));
    const taken = new Set(kept.map(hostOfDiscovered));
    return [...kept, ...rows.filter((row) => !isUnread(row) && !taken.has(hostOfDiscovered(row)))];
  }

  /** An outdated endpoint must not take the traffic of another namespace's new pod. */
  #withoutReusedAddresses(row: DiscoveredService, unread: readonly string[]): DiscoveredService {
    const endpoints = row.endpoints.filter(({ address, istio }) =>
      this.#index
        .podsAt(address)
        .map(namespaceOf)
        .every(
          (namespace) =>
            namespace === (istio?.namespace ?? row.owner) || unread.includes(namespace),
        ),
    );
    return endpoints.length === row.endpoints.length ? row : { ...row, endpoints };
  }

  #update(changed: ReadonlySet<string>): void {
    for (const [key, gateway] of this.#index.objects.gateways) {
      if (!changed.has(serviceOfWaypoint(gateway))) continue;
      this.#waypoints.set(key, readyWaypoints(gateway, this.#index));
      for (const { service, waypoints } of this.#services.values())
        if (waypoints.has(key)) this.#convert(service);
    }
    for (const key of changed) this.#services.get(key)?.update();
  }

  /** Of two Services that get the same name, the older one wins. */
  #convertAll(): void {
    this.#waypoints.clear();
    for (const [key, gateway] of this.#index.objects.gateways)
      this.#waypoints.set(key, readyWaypoints(gateway, this.#index));
    this.#services.clear();
    this.#leftOut = [];
    const names = new Set<string>();
    for (const service of oldestFirst(this.#index.objects.services.values())) {
      const { name } = service.metadata;
      if (keyOf(service) === "default/kubernetes") continue; // the API server itself
      const leaveOut = (why: string) =>
        this.#leftOut.push(`service ${keyOf(service)} is left out: ${why}`);
      if (service.spec.type === "ExternalName")
        leaveOut("write a ServiceEntry for an ExternalName");
      else if (supportedPorts(service).length === 0) leaveOut("it has no TCP or UDP port");
      else if (this.#into !== undefined && names.has(name))
        leaveOut(`another namespace has ${name} too`);
      else {
        names.add(name);
        this.#convert(service);
      }
    }
  }

  #convert(service: Service): void {
    const converted = new ServiceRows(
      { service, namespace: this.#into ?? service.metadata.namespace },
      { index: this.#index, readyWaypoints: (gateway) => this.#waypoints.get(gateway) ?? [] },
    );
    converted.update();
    this.#services.set(keyOf(service), converted);
  }
}

const namespaceOf = (key: string): string => key.slice(0, key.indexOf("/"));
