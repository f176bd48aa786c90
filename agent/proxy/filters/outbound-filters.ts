// The filter manager of one workload's requests to one destination.
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { Service } from "#agent/policy/snapshot.ts";
import {
  type ResolvedDestination,
  refineWildcard,
  serviceOf,
} from "#agent/proxy/context/destination.ts";
import type { DenialReason, OutboundRequest } from "#agent/proxy/context/http-filter.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { FilterManager } from "./filter-manager.ts";

export class OutboundFilters extends FilterManager<OutboundRequest> implements OutboundRequest {
  readonly client: ClientView;
  readonly original: OriginalDestination;
  protected readonly request: OutboundRequest = this;
  readonly #destination: ResolvedDestination;

  constructor(
    proxy: ProxyContext,
    client: ClientView,
    destination: ResolvedDestination,
    original: OriginalDestination,
  ) {
    super(proxy, proxy.outboundFilterChain(client), { identity: client.identity, address: "" });
    this.client = client;
    this.original = original;
    this.#destination = destination;
  }

  get service(): Service | undefined {
    return this.#serviceFor(this.view.authority);
  }

  /** Follows Routing.find(). */
  #serviceFor(authority: string): Service | undefined {
    const { mesh } = this.client;
    const destination = this.#destination;
    if (destination.is === "service")
      return refineWildcard(mesh, destination, "serviceByHost", authority).service;
    if (destination.is === "endpoint") return serviceOf(mesh, destination);
    const at = mesh.tables.serviceByHost(authority, this.original.port);
    return at && mesh.snapshot.services[at.service];
  }

  recordDenial(why: DenialReason, request = this.view): string {
    return this.proxy.deps.decisions.record({
      ...why,
      caller: this.caller,
      workload: undefined,
      service: this.#serviceFor(request.authority)?.host,
      destination: this.original,
      request,
    });
  }
}
