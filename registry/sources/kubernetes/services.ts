// Converts a cluster's objects to discovered services. After a change of pods or slices, it converts
// only their Services again (ADR 185). Pure.
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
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

  read(): Part {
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
    return { services, tasks: [], notes };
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

  /** Of two Services that get the same name, the older one wins. So no tenant can take a name. */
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
