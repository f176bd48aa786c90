// The filter manager of one workload's requests to one destination.

import type { OriginalDestination } from "#agent/base/net/net.ts";
import { routeHttp } from "#agent/policy/lookup/match-route.ts";
import { outboundPoliciesReadPath, routesReadPath } from "#agent/policy/lookup/path-readers.ts";
import type { ServiceScope } from "#agent/policy/lookup/service-names.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import type { HttpRoute } from "#agent/policy/routing.ts";
import type { Service } from "#agent/policy/snapshot.ts";
import {
  type ResolvedDestination,
  type ResolvedService,
  refineWildcard,
  serviceOf,
} from "#agent/proxy/context/destination.ts";
import type { DenialReason, OutboundRequest } from "#agent/proxy/context/http-filter.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import type { FilterState } from "#agent/proxy/http/filter-state.ts";
import { type LocalReply, localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { FilterManager } from "./filter-manager.ts";

export class OutboundFilters extends FilterManager<OutboundRequest> implements OutboundRequest {
  readonly client: ClientView;
  readonly original: OriginalDestination;
  /** The current request's destination, if routeByHost() has changed it. */
  rerouted: ResolvedService | undefined;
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
    this.router = this;
  }

  protected override begin(view: RequestView, state: FilterState): void {
    super.begin(view, state);
    this.rerouted = undefined;
  }

  get service(): Service | undefined {
    return this.rerouted?.service ?? this.#serviceFor(this.view.authority);
  }

  routeByHost(): LocalReply | undefined {
    const { client, original } = this;
    // These are routed by their Host anyway, and an egress listener has its own list of services.
    if (this.#destination.is === "unknown" || client.listenerAt(original) !== undefined)
      return undefined;
    const named = this.#visibleService(this.view.authority);
    // A dialled endpoint keeps its requests under any name of its service.
    this.rerouted =
      named?.service === serviceOf(client.mesh, this.#destination) ? undefined : named;
    if (named !== undefined || client.outboundPolicy !== "registry_only") return undefined;
    return this.deny(localReply(FAILURES.not_mesh), { cause: "connection", by: "registry_only" });
  }

  routeFor(request: RequestView): HttpRoute | undefined {
    const { mesh, workload } = this.client;
    if (this.#destination.is === "unknown" && !this.#visibleService(request.authority))
      return undefined;
    const rerouted = request === this.view ? this.rerouted : undefined;
    const destination = rerouted ?? this.#resolve(request.authority);
    return destination.is === "service"
      ? routeHttp(mesh.tables, workload, destination.port, request)
      : undefined;
  }

  /** True if a filter or a route reads the path of a request for this host. */
  readsPath(authority: string): boolean {
    const { mesh, workload } = this.client;
    const destination = this.#resolve(authority);
    if (
      destination.is === "service" &&
      routesReadPath(mesh.tables.httpRoutesFor(workload, destination.port))
    )
      return true;
    const policies = mesh.snapshot.workloads[workload ?? -1];
    const host = serviceOf(mesh, destination)?.host;
    return policies !== undefined && outboundPoliciesReadPath(policies, host, this.original.port);
  }

  #serviceFor(authority: string): Service | undefined {
    return serviceOf(this.client.mesh, this.#resolve(authority));
  }

  /** Follows Routing.find(). */
  #resolve(authority: string): ResolvedDestination {
    const destination = this.#destination;
    if (destination.is === "service")
      return refineWildcard(this.client.mesh, destination, "serviceByHost", authority);
    return destination.is === "endpoint"
      ? destination
      : (this.#visibleService(authority) ?? this.#namedService(authority) ?? destination);
  }

  #visibleService(authority: string): ResolvedService | undefined {
    return this.#namedService(authority, this.client);
  }

  #namedService(authority: string, scope?: ServiceScope): ResolvedService | undefined {
    const { tables, snapshot } = this.client.mesh;
    const at = tables.serviceByHost(authority, this.original.port, scope);
    const service = at && snapshot.services[at.service];
    const port = at && service?.ports[at.portIndex];
    return service && port && { is: "service", service, port };
  }

  recordDenial(why: DenialReason, request = this.view): string {
    return this.proxy.deps.decisions.record({
      ...why,
      caller: this.caller,
      workload: undefined,
      service: (request === this.view ? this.service : this.#serviceFor(request.authority))?.host,
      destination: this.original,
      request,
    });
  }
}
