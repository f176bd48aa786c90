// The router of outbound and gateway requests: finds the route, injects faults, and picks the
// destination. An outbound request is routed by the dialled service, by its Host, or as passthrough.

import { addressText } from "#agent/base/net/address-text.ts";
import type { OriginalDestination, Stream } from "#agent/base/net/net.ts";
import type { GroupCounters } from "#agent/observe/calls/call-recorder.ts";
import { defaultHttpRoute } from "#agent/policy/default-route.ts";
import type { EgressListener } from "#agent/policy/local-workload.ts";
import {
  pickDestination,
  routeHttp,
  routesByClaims,
  routeTcp,
} from "#agent/policy/lookup/match-route.ts";
import type {
  Destination,
  Fault,
  ForwardAction,
  HeaderField,
  HttpRoute,
  MirrorPolicy,
  RolloutPart,
} from "#agent/policy/routing.ts";
import type { Service, ServicePort } from "#agent/policy/snapshot.ts";
import { appendFields } from "#agent/protocol/http1/extend.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { goesToOriginal } from "#agent/proxy/context/cluster-view.ts";
import {
  endpointPlan,
  type ResolvedDestination,
  refineWildcard,
} from "#agent/proxy/context/destination.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import {
  endpointConnection,
  outboundConnection,
} from "#agent/proxy/context/recorded-connection.ts";
import { type JwtAuthenticator, jwtAuthenticators } from "#agent/proxy/filters/jwt.ts";
import type { ActiveRequest, FilterState } from "#agent/proxy/http/filter-state.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import type { Peers } from "#agent/proxy/http/request/access-record.ts";
import { withDecision } from "#agent/proxy/http/request/denial.ts";
import {
  fillPlan,
  fillReply,
  type RequestInfo,
  withPlanHeaders,
} from "#agent/proxy/http/request/field-values.ts";
import {
  type ForwardPlan,
  type LocalReply,
  localReply,
  plainPlan,
  withResponseEdit,
  withResponseFields,
} from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { applyCors, CORS_RESPONSE } from "./cors.ts";
import { CountedRequest } from "./counted-request.ts";
import { replyForAction } from "./direct-response.ts";
import { DelayedReply } from "./fault-delay.ts";
import { type MirroredRequest, mirrorOf } from "./mirror.ts";
import { chooseVersion } from "./rollout-choice.ts";

/** Executes a route's action, regardless of how the route was found. */
export abstract class RouteSteps {
  protected readonly proxy: ProxyContext;
  /** The client under whose identity requests are forwarded. */
  protected readonly client: ClientView;
  protected readonly isHttp2: boolean;
  /** The client's original destination. Undefined if it connected to this agent directly. */
  protected readonly original: OriginalDestination | undefined;

  /** `isHttp2`: the clients use HTTP/2. */
  constructor(
    proxy: ProxyContext,
    client: ClientView,
    isHttp2: boolean,
    original?: OriginalDestination,
  ) {
    this.original = original;
    this.proxy = proxy;
    this.client = client;
    this.isHttp2 = isHttp2;
  }

  route(head: RequestHead, request: ActiveRequest): ForwardPlan | LocalReply | Pause {
    const found = this.find(head, request.filterState, request.from);
    if (!("action" in found)) return found;
    return this.#fault(found, head, request.from) ?? this.balance(found, head, request);
  }

  /**
   * Completes a preflight request that has left the filter chain with `reply`. A fault, a redirect or
   * a routing error replaces that reply. The request has skipped filters, so it is never forwarded.
   */
  routePreflight(reply: LocalReply, head: RequestHead, request: ActiveRequest): LocalReply | Pause {
    const routed = this.route(head, request);
    if (routed.is === "paused") return routed;
    return routed.is === "forward" || routed.details === CORS_RESPONSE ? reply : routed;
  }

  /**
   * Returns the matching route, or a plan if no route is needed. Returns a Pause while the end user
   * is being verified.
   */
  abstract find(
    head: RequestHead,
    state: FilterState,
    from: Stream,
  ): HttpRoute | ForwardPlan | LocalReply | Pause;

  abstract peersOf(from: Stream): Peers;

  /** Returns `ADDRESS:PORT` of the original client. */
  protected clientOf({ peerAddress, peerPort }: Stream): string {
    return `${peerAddress}:${peerPort}`;
  }

  /** Returns the headers that will replace the head's when the request is forwarded. */
  protected writtenFields(_head: RequestHead): readonly HeaderField[] {
    return [];
  }

  /** Applies fault injection. Returns a Pause if the abort is delayed. */
  #fault(route: HttpRoute, head: RequestHead, from: Stream): LocalReply | Pause | undefined {
    const { action, name } = route;
    if (action.is !== "forward" || action.fault === undefined) return undefined;
    const { abort, delay } = action.fault;
    if (abort === undefined || !this.proxy.sample(abort.percent)) return undefined;
    const { status, grpcStatus } = abort;
    const reply = { ...localReply(FAILURES.fault_abort), status, grpcStatus };
    const plan = this.#choose(route, action, head);
    if (plan.is !== "forward") return this.#delayed(delay, reply, name);
    return this.#delayed(
      delay,
      withPlanHeaders(reply, this.#filled(plan, route, head, from)),
      name,
    );
  }

  #delayed(delay: Fault["delay"], reply: LocalReply, route: string): LocalReply | Pause {
    const isDelayed = delay !== undefined && this.proxy.sample(delay.percent);
    return isDelayed ? new DelayedReply(delay.ms, reply, route) : reply;
  }

  /**
   * Picks the route's destination, or returns the route's own reply. Returns a Pause if that reply
   * is delayed.
   */
  balance(
    route: HttpRoute,
    head: RequestHead,
    { from, filterState }: ActiveRequest,
  ): ForwardPlan | LocalReply | Pause {
    const { action } = route;
    if (action.is !== "forward") {
      const corsFields = action.cors === undefined ? [] : applyCors(action.cors, head);
      if ("is" in corsFields) return corsFields;
      const edits = fillReply(
        route.headers.response,
        () => this.#sent(route, head, from),
        action.status,
      );
      return replyForAction(action, route, head, [
        ...edits,
        { set: corsFields, add: [], remove: [] },
      ]);
    }
    const plan = this.#forward(route, action, head);
    if (plan.is !== "forward") return this.#delayed(action.fault?.delay, plan, route.name);
    const filled = this.#filled(plan, route, head, from);
    if (filled.cluster !== undefined) {
      if (plan.version !== undefined) filterState.watch(new CountedRequest(plan.version));
      // Upgrades are not mirrored, because a tunnel has no end at which its copy could be dropped.
      if (action.mirrors !== undefined && !head.isUpgrade)
        for (const copy of this.#copiesOf(action.mirrors, plan, head)) filterState.watch(copy);
      return filled;
    }
    const reply = withPlanHeaders(localReply(FAILURES.no_cluster), filled);
    return this.#delayed(action.fault?.delay, reply, route.name);
  }

  #filled(plan: ForwardPlan, route: HttpRoute, head: RequestHead, from: Stream): ForwardPlan {
    return plan.formats === undefined ? plan : fillPlan(plan, this.#sent(route, head, from, plan));
  }

  #sent(route: HttpRoute, head: RequestHead, from: Stream, plan?: ForwardPlan): RequestInfo {
    return {
      head,
      written: this.writtenFields(head),
      addRequestId: () => {
        if (head.find("x-request-id") < 0 && head.fieldCount < head.dropped.length)
          appendFields(head, this.proxy.context.requestIds.next());
      },
      peers: this.peersOf(from),
      client: this.clientOf(from),
      tls: from.tls,
      protocol: from.http2Client ? "HTTP/2" : `HTTP/1.${head.minorVersion}`,
      wallMs: this.proxy.deps.clock.wallMs(),
      route: route.name,
      host: this.proxy.view?.snapshot.host.name ?? "",
      cluster: plan?.cluster?.view.name,
    };
  }

  #forward(route: HttpRoute, action: ForwardAction, head: RequestHead): ForwardPlan | LocalReply {
    if (action.cors === undefined) return this.#choose(route, action, head);
    const reply = applyCors(action.cors, head);
    if ("is" in reply) return reply;
    const plan = this.#choose(route, action, head);
    return plan.is === "forward" ? withResponseFields(plan, reply) : plan;
  }

  #copiesOf(
    mirrors: readonly MirrorPolicy[],
    { name, timeoutMs, rewrite }: ForwardPlan,
    { authority }: RequestHead,
  ): MirroredRequest[] {
    const { client, proxy } = this;
    return mirrors.flatMap((mirror) => {
      const to = mirror.cluster === undefined ? undefined : client.cluster(mirror.cluster);
      if (to === undefined || !proxy.sample(mirror.percent)) return [];
      const host = rewrite?.authority ?? authority;
      const plan = this.#planFor({ ...plainPlan(name, to), timeoutMs }, mirror, host);
      return plan === undefined ? [] : mirrorOf(proxy).make(client, plan);
    });
  }

  #choose(
    route: HttpRoute,
    { destinations }: ForwardAction,
    head: RequestHead,
  ): ForwardPlan | LocalReply {
    const destination =
      destinations.length === 1
        ? destinations[0]
        : pickDestination(destinations, this.proxy.deps.random.unit());
    if (destination === undefined) return localReply(FAILURES.no_cluster);
    if (destination.rollout !== undefined)
      return this.#chooseVersion(route, destination, destination.rollout, head);
    return this.#planOf(route, destination, head);
  }

  #chooseVersion(
    route: HttpRoute,
    old: Destination,
    part: RolloutPart,
    head: RequestHead,
  ): ForwardPlan | LocalReply {
    const guard = this.client.mesh.guard(part.at);
    if (guard === undefined) return this.#planOf(route, old, head);
    const chosen = chooseVersion(old, part, guard, head, this.proxy.deps.random);
    const plan = this.#planOf(route, chosen.destination, head);
    if (chosen.newCookie === undefined || plan.is !== "forward") return plan;
    const add = [["set-cookie", chosen.newCookie] as const];
    return withResponseEdit(plan, { set: [], add, remove: [] });
  }

  #planOf(route: HttpRoute, destination: Destination, head: RequestHead): ForwardPlan | LocalReply {
    const plan = this.client.plan(route, destination);
    if (plan?.cluster?.view.differs !== undefined)
      return this.#planFor(plan, destination, head.authority) ?? localReply(FAILURES.no_cluster);
    return plan ?? localReply(FAILURES.no_cluster);
  }

  /** Specializes a plan that depends on the request or on the client's original destination. */
  #planFor(
    plan: ForwardPlan,
    { cluster: index }: Pick<Destination, "cluster">,
    authority: string,
  ): ForwardPlan | undefined {
    const { proxy, client, original } = this;
    const known = client.mesh.snapshot.clusters[index ?? -1];
    const isOriginal = known !== undefined && goesToOriginal(known, original);
    const cluster = isOriginal
      ? original && proxy.toOriginal(client, known, original)
      : plan.cluster;
    return cluster && client.planFor({ ...plan, cluster }, authority, this.isHttp2);
  }
}

/** Routing for one workload to one destination, under one snapshot. */
export class Routing extends RouteSteps {
  readonly #destination: ResolvedDestination;
  readonly #original: OriginalDestination;
  #endpointPlan: ForwardPlan | undefined;
  /** The call record's group for the service of the last request. */
  #recorded: GroupCounters | undefined;
  #recordedService: Service | undefined;
  /** Undefined until it is first needed. */
  #isOwnPort: boolean | undefined;
  /** JWT rules for this workload's requests. Undefined if there are none. */
  readonly #users: JwtAuthenticator | undefined;

  constructor(
    proxy: ProxyContext,
    client: ClientView,
    resolved: ResolvedDestination,
    original: OriginalDestination,
    isHttp2: boolean,
  ) {
    super(proxy, client, isHttp2, original);
    const { tokenRules } = client.mesh.snapshot.workloads[client.workload ?? -1] ?? {};
    this.#users = jwtAuthenticators(proxy).of(tokenRules);
    this.#destination = resolved;
    this.#original = original;
  }

  peersOf(from: Stream): Peers {
    const { address, port } = this.#original;
    return {
      downstreamAddress: addressText(from.peerAddress, from.peerPort),
      downstreamIdentity: this.client.identity,
      localAddress: addressText(address, port),
      serverName: undefined,
    };
  }

  find(
    head: RequestHead,
    state: FilterState,
    from: Stream,
  ): HttpRoute | ForwardPlan | LocalReply | Pause {
    this.proxy.headView.token = undefined;
    // HTTP/1.1 has no scheme. As in Envoy, a local proxy that terminated TLS can report it.
    if (!this.isHttp2 && head.joined("x-forwarded-proto") === "https") head.scheme = "https";
    const resolved = this.#destination;
    if (resolved.is === "service") {
      if (resolved.port.protocol === "tcp") return this.#byTcpRoute(resolved.port);
      const { mesh } = this.client;
      const { service, port } = refineWildcard(mesh, resolved, "serviceByHost", head.authority);
      return this.#routeOf(service, port, state);
    }
    if (resolved.is === "endpoint") return this.#toEndpoint(resolved.endpoint, head);
    return resolved.is === "listener"
      ? this.#routeOnListener(resolved.listener, head, state)
      : this.#byHost(head, state, from);
  }

  /**
   * The port became opaque while the connection was open, for example because a Sidecar hides its
   * service. The connection's last requests go where a new connection would.
   */
  #byTcpRoute(port: ServicePort): HttpRoute | LocalReply {
    const { mesh, workload } = this.client;
    const route = routeTcp(mesh.tables, workload, port, this.#original.address);
    const destination = route && pickDestination(route.destinations, this.proxy.deps.random.unit());
    const cluster = route ? destination?.cluster : mesh.tables.clusterFor(workload, port);
    return cluster === undefined ? localReply(FAILURES.no_route) : defaultHttpRoute(cluster);
  }

  #routeOnListener(
    { services, port }: EgressListener,
    head: RequestHead,
    state: FilterState,
  ): HttpRoute | LocalReply | Pause {
    const { tables, snapshot } = this.client.mesh;
    const at = tables.serviceByHost(head.authority, port);
    const found = at && snapshot.services[at.service]?.ports[at.portIndex];
    const { within = at?.service ?? -1 } = snapshot.services[at?.service ?? -1] ?? {};
    if (found === undefined || !services.includes(within)) return localReply(FAILURES.no_route);
    return this.#routeOf(snapshot.services[at?.service ?? -1], found, state);
  }

  #record(service: Service | undefined): void {
    const { calls, headView } = this.proxy;
    if (this.#recorded?.isExpired !== false || this.#recordedService !== service) {
      this.#recorded = calls.group(
        outboundConnection(this.client, service, this.#original, "http"),
      );
      this.#recordedService = service;
    }
    calls.addRequest(this.#recorded, headView.head);
  }

  #routeOf(
    service: Service | undefined,
    port: ServicePort,
    state: FilterState,
  ): HttpRoute | LocalReply | Pause {
    const { mesh, workload } = this.client;
    if (this.#users !== undefined && routesByClaims(port)) {
      const { headView, deps } = this.proxy;
      const wait = this.#users.recognize(headView, deps.clock.wallMs(), state);
      if (wait !== undefined) return wait;
    }
    this.#record(service);
    return (
      routeHttp(mesh.tables, workload, port, this.proxy.headView) ?? localReply(FAILURES.no_route)
    );
  }

  #toEndpoint(endpoint: number, { authority }: RequestHead): ForwardPlan | LocalReply {
    const { calls, headView } = this.proxy;
    if (this.#recorded?.isExpired !== false)
      this.#recorded = calls.group(
        endpointConnection(this.client, endpoint, this.#original, "http"),
      );
    calls.addRequest(this.#recorded, headView.head);
    this.#endpointPlan ??= endpointPlan(this.client, endpoint, this.#original.address);
    if (this.#endpointPlan === undefined) return localReply(FAILURES.no_cluster);
    return this.client.planFor(this.#endpointPlan, authority, this.isHttp2);
  }

  #byHost(
    head: RequestHead,
    state: FilterState,
    from: Stream,
  ): HttpRoute | ForwardPlan | LocalReply | Pause {
    const { mesh } = this.client;
    const at = mesh.tables.serviceByHost(head.authority, this.#original.port, this.client);
    const port = at && mesh.snapshot.services[at.service]?.ports[at.portIndex];
    if (at !== undefined && port !== undefined)
      return this.#routeOf(mesh.snapshot.services[at.service], port, state);
    // The service was deleted while the connection was open. Its virtual IP is now unassigned, and
    // local to this host.
    if (mesh.isMeshOnly(this.#original)) return localReply(FAILURES.no_route);
    // The port was declared on this host meanwhile. The client must reconnect, so that the port's
    // policies apply.
    this.#isOwnPort ??= mesh.ownPortAt(this.#original) !== undefined;
    if (this.#isOwnPort) return localReply(FAILURES.no_route);
    this.#record(undefined);
    if (this.client.outboundPolicy === "registry_only") return this.#notMesh();
    const cluster = this.proxy.passThrough(this.client, this.#original, from.peerAddress);
    return plainPlan("passthrough", cluster);
  }

  #notMesh(): LocalReply {
    const why = { cause: "connection", by: "registry_only" } as const;
    const decision = this.proxy.deps.decisions.record({
      ...why,
      caller: { identity: this.client.identity, address: "" },
      workload: undefined,
      service: undefined,
      destination: this.#original,
      request: this.proxy.headView,
    });
    const subject = `${this.proxy.headView.authority.replace(/:\d+$/, "")}:${this.#original.port}`;
    const reply = withDecision(localReply(FAILURES.not_mesh), decision, why);
    return { ...reply, fault: { reason: why.by, subject } };
  }
}
