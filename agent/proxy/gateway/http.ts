// Handles HTTP requests at a gateway: runs the filter chain of the gateway's workload, then routes
// them by the VirtualServices bound to it.

import { addressText } from "#agent/base/net/address-text.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import type { GatewayMetrics } from "#agent/observe/metrics/gateway-metrics.ts";
import type { RequestFamily } from "#agent/observe/metrics/request-metrics.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { clientAddress } from "#agent/policy/authz/client-address.ts";
import { otherPaths } from "#agent/policy/authz/readings.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import {
  type GatewayHttp,
  type GatewayTlsServer,
  tlsServerFor,
} from "#agent/policy/gateway-ports.ts";
import { fieldBytes } from "#agent/policy/jwt/token-output.ts";
import { findListenerSettings, type ListenerSettings } from "#agent/policy/listener-settings.ts";
import { virtualHostsOf } from "#agent/policy/lookup/gateway-hosts.ts";
import { routeIn } from "#agent/policy/lookup/match-route.ts";
import { routesReadPath } from "#agent/policy/lookup/path-readers.ts";
import { withTarget } from "#agent/policy/lookup/selected-requests.ts";
import { bareHost } from "#agent/policy/match/hosts.ts";
import { pathReadings } from "#agent/policy/match/path-readings.ts";
import { barePath, type Caller, type RequestView } from "#agent/policy/request-view.ts";
import type { HeaderField, HttpRoute } from "#agent/policy/routing.ts";
import type { Tracing } from "#agent/policy/telemetry.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import {
  type GatewayFacts,
  type GatewayListener,
  gatewayFacts,
  inboundOf,
  refreshGatewayListener,
} from "#agent/proxy/context/gateway-listener.ts";
import {
  CLIENT_CERTIFICATE,
  fitCertificate,
  gatewayFields,
} from "#agent/proxy/context/identity-headers.ts";
import { ingressMetrics } from "#agent/proxy/context/ingress-metrics.ts";
import type { MeshView } from "#agent/proxy/context/mesh-view.ts";
import { OutboundFamilies } from "#agent/proxy/context/outbound-metrics.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { assignToService, workloadOf } from "#agent/proxy/context/stream-groups.ts";
import { InboundFilters } from "#agent/proxy/filters/inbound-filters.ts";
import { CORS_RESPONSE, preflightReply, withCors } from "#agent/proxy/filters/router/cors.ts";
import { DelayedReply } from "#agent/proxy/filters/router/fault-delay.ts";
import { RouteSteps } from "#agent/proxy/filters/router/routing.ts";
import type { Exchange } from "#agent/proxy/http/exchange.ts";
import type { ActiveRequest } from "#agent/proxy/http/filter-state.ts";
import type { RequestHandler } from "#agent/proxy/http/handler.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import type { Peers } from "#agent/proxy/http/request/access-record.ts";
import { SCHEME_NAME, takesScheme } from "#agent/proxy/http/request/scheme-field.ts";
import {
  type ForwardPlan,
  type LocalReply,
  localReply,
} from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES, type Failure } from "#agent/proxy/upstream/failure.ts";
import { replyToChallenge } from "./acme-challenge.ts";
import { RoutedView } from "./routed-view.ts";
import { dropForged } from "./sanitize-headers.ts";

/**
 * For clients without an identity, unless `--http-body-timeout` sets a time. nginx has the same
 * default (client_body_timeout).
 */
const EXTERNAL_BODY_TIMEOUT_MS = 60_000;
/** The same for `--http-header-timeout`. */
const EXTERNAL_HEADER_TIMEOUT_MS = 10_000;

export class GatewayHandler implements RequestHandler {
  readonly mayQueue = true;
  readonly ingress: GatewayMetrics | undefined;
  settings: ListenerSettings | undefined;
  readonly #proxy: ProxyContext;
  readonly #caller: Caller;
  #view: MeshView;
  /** Undefined if the port stopped being a gateway port after the connection was opened. */
  #listener: GatewayListener | undefined;
  #filters: InboundFilters | undefined;
  #routing: GatewayRouting | undefined;
  #families: OutboundFamilies;
  readonly #group: SchedulingGroup;
  /** The current request's client. Other clients of the same proxy share this handler. */
  client: string | undefined;

  /**
   * Cached headers for requests that bring none of their own, which are the same for a whole
   * connection. `member`: an HTTPS request forwarded to an agent.
   */
  readonly #cachedFields: { member?: Uint8Array; http?: Uint8Array; https?: Uint8Array } = {};
  readonly isByTls: boolean;
  readonly #isHttp2: boolean;
  #http2: GatewayHandler | undefined;

  constructor(proxy: ProxyContext, listener: GatewayListener, caller: Caller, isHttp2 = false) {
    this.#isHttp2 = isHttp2;
    this.#proxy = proxy;
    this.#caller = caller;
    this.#view = listener.view;
    this.#families = new OutboundFamilies(proxy, listener.client.party);
    this.ingress = ingressMetrics(proxy, listener, "http");
    this.#group = proxy.deps.scheduler.groupOf(workloadOf(listener.client));
    this.isByTls = listener.clientInfo.tls !== undefined;
    this.#useListener(listener);
  }

  #useListener(listener: GatewayListener | undefined): void {
    this.#listener = listener;
    const inbound = listener && inboundOf(listener);
    const filters = inbound && new InboundFilters(this.#proxy, inbound, this.#caller);
    this.#filters = filters;
    this.settings =
      inbound &&
      findListenerSettings(inbound.workload, "GATEWAY", inbound.reached, inbound.serverName);
    const serves = listener?.serves;
    this.#routing =
      listener !== undefined && filters !== undefined && serves?.is === "http"
        ? new GatewayRouting(this.#proxy, listener, serves, filters, this.#isHttp2)
        : undefined;
    if (filters !== undefined) filters.router = this.#routing;
    if (listener !== undefined)
      this.#families = new OutboundFamilies(this.#proxy, listener.client.party);
  }

  get namespace(): string | undefined {
    return this.#listener?.client.party.namespace;
  }

  get defaultHeaderTimeoutMs(): number | undefined {
    return this.#caller.identity === undefined ? EXTERNAL_HEADER_TIMEOUT_MS : undefined;
  }

  get defaultBodyTimeoutMs(): number {
    return this.#caller.identity === undefined ? EXTERNAL_BODY_TIMEOUT_MS : 0;
  }

  get forHttp2(): RequestHandler {
    if (this.#listener === undefined) return this;
    this.#http2 ??= new GatewayHandler(this.#proxy, this.#listener, this.#caller, true);
    return this.#http2;
  }

  readsPath(): boolean {
    this.refresh();
    return this.#routing?.readsPath() === true;
  }

  decide(head: RequestHead, request: ActiveRequest): ForwardPlan | LocalReply | Pause {
    const { pause } = request.filterState;
    this.refresh();
    this.client = undefined;
    if (this.#caller.identity === undefined && this.#listener !== undefined)
      this.#proxy.context.traceGate?.limit(this.tracing, this.#listener.client.identity, head);
    if (pause instanceof DelayedReply) return pause.reply;
    const { deps } = this.#proxy;
    if (!this.isByTls && deps.challengeResponse !== undefined) {
      const reply = replyToChallenge(head, deps.challengeResponse);
      if (reply !== undefined) return reply;
    }
    const filters = this.#filters;
    const routing = this.#routing;
    if (filters === undefined || routing === undefined) return localReply(this.#gone);
    head.scheme = this.#schemeOf(head);
    head.drop(SCHEME_NAME); // fieldsFor() sets it again
    if (!this.#isBehindProxies) head.drop("x-forwarded-proto");
    head.forwardsScheme = true;
    if (this.#caller.identity === undefined) dropForged(head, this.#isBehindProxies);
    if (pause === undefined) filters.record();
    const stopped = filters.run(request);
    this.client = filters.client;
    if (stopped === undefined) return this.#finish(routing.route(head, request), request, filters);
    if (stopped.is === "paused") return stopped;
    return stopped.details === CORS_RESPONSE
      ? routing.routePreflight(stopped, head, request)
      : routing.denied(stopped, head);
  }

  /** The tenants behind a gateway pay for their own traffic. */
  #finish(
    plan: ForwardPlan | LocalReply | Pause,
    { from }: ActiveRequest,
    filters: InboundFilters,
  ) {
    const service = plan.is === "forward" ? plan.cluster?.view.name : undefined;
    if (service !== undefined)
      assignToService(this.#proxy, from, this.#group, { service, client: filters.clientKey });
    return filters.finish(plan);
  }

  /**
   * Returns the client's scheme. A trusted proxy that terminated TLS, or a member's agent, may
   * report it in a header.
   */
  #schemeOf(head: RequestHead): RequestHead["scheme"] {
    const forwarded = this.#isBehindProxies ? head.joined("x-forwarded-proto") : undefined;
    const isTrusted = this.#isBehindProxies || this.#caller.identity !== undefined;
    const reported = forwarded ?? (isTrusted ? head.joined(SCHEME_NAME) : undefined);
    const isHttps = reported === undefined ? this.isByTls : reported.toLowerCase() === "https";
    return isHttps ? "https" : "http";
  }

  get #isBehindProxies(): boolean {
    return this.#listener?.gateway.at.trustedProxies !== undefined;
  }

  /** Builds the forwarding headers. */
  fieldsFor(head: RequestHead, plan: ForwardPlan): Uint8Array {
    const { certificate } = this.#listener?.clientInfo.tls ?? {};
    const isUsual =
      plan.request.drops.length === 0 &&
      certificate === undefined &&
      !this.#isBehindProxies &&
      head.find("x-forwarded-for") < 0;
    if (!isUsual) return this.#fieldsOf(head, plan, certificate);
    head.drop("x-forwarded-proto");
    const key = head.scheme === "https" && takesScheme(plan) ? "member" : head.scheme;
    this.#cachedFields[key] ??= this.#fieldsOf(head, plan, certificate);
    return this.#cachedFields[key];
  }

  #fieldsOf(head: RequestHead, plan: ForwardPlan, certificate: string | undefined): Uint8Array {
    const { drops, tail } = plan.request;
    const fields = gatewayFields(head, this.#caller, this.#isBehindProxies);
    for (const [name] of fields) head.drop(name);
    if (head.scheme === "https" && takesScheme(plan)) fields.push([SCHEME_NAME, "https"]);
    if (certificate !== undefined) {
      const others = fields.reduce((sum, [, value]) => sum + value.length, tail.length);
      fields.push([CLIENT_CERTIFICATE, fitCertificate(certificate, others)]);
    }
    return fieldBytes(fields.filter(([name]) => !drops.includes(name)));
  }

  /**
   * The failure for a port that changed. With TLS, 421 makes the client retry on a new connection.
   */
  get #gone(): Failure {
    return this.isByTls ? FAILURES.misdirected : FAILURES.no_route;
  }

  get tracing(): Tracing | undefined {
    return this.#listener?.client.telemetry?.tracing?.client;
  }

  get takesGrpcWeb(): boolean {
    const serves = this.#listener?.serves;
    return serves?.is === "http" && serves.takesGrpcWeb === true;
  }

  reauthorize(request: RequestView): boolean {
    this.refresh();
    return this.#filters !== undefined && this.#filters.reauthorize(request);
  }

  tunnelFacts(): { readonly gateway: GatewayFacts } | undefined {
    return this.#listener && { gateway: gatewayFacts(this.#listener) };
  }

  get isObsolete(): boolean {
    return this.isUnusable || this.#filters?.inbound.workload.isDrained === true;
  }
  get isUnusable(): boolean {
    return this.#listener === undefined;
  }

  refresh(): void {
    const { view } = this.#proxy;
    if (view === undefined || view === this.#view) return;
    this.#view = view;
    this.#useListener(this.#listener && refreshGatewayListener(view, this.#listener));
  }

  familyOf(exchange: Exchange): RequestFamily {
    return this.#families.of(exchange, undefined);
  }

  peersOf(downstream: Stream): Peers {
    return peersAt(this.#listener, this.#caller, downstream);
  }
}

const peersAt = (
  listener: GatewayListener | undefined,
  caller: Caller,
  downstream: Stream,
): Peers => {
  const { appAddress = "", appPort = 0 } = listener?.gateway.at ?? {};
  return {
    downstreamAddress: addressText(downstream.peerAddress, downstream.peerPort),
    downstreamIdentity: caller.identity,
    localAddress: addressText(appAddress, appPort),
    serverName: listener?.clientInfo.tls?.serverName,
    certificate:
      listener?.clientInfo.tls?.certificate ?? (caller.identity && `URI=${caller.identity}`),
    tls: listener?.clientInfo.tls?.parameters ?? caller.tls,
  };
};

const NO_AUTHORIZERS: readonly ExtAuthzProvider[] = [];

const HTTPS: HttpRoute = {
  name: "https-redirect",
  matches: [],
  headers: {
    request: { set: [], add: [], remove: [] },
    response: { set: [], add: [], remove: [] },
  },
  action: { is: "redirect", status: 301, scheme: "https" },
};

/** Routes by the request's Host. */
class GatewayRouting extends RouteSteps {
  readonly request: RequestView;
  readonly #routed: RoutedView;
  readonly #caller: Caller;
  readonly #filters: InboundFilters;
  readonly #hosts: ReturnType<typeof virtualHostsOf>;
  readonly #listener: GatewayListener;
  /** True if another server on the port accepts clients differently from this one. */
  readonly #hasOtherSettings: boolean;

  constructor(
    proxy: ProxyContext,
    listener: GatewayListener,
    http: GatewayHttp,
    filters: InboundFilters,
    isHttp2: boolean,
  ) {
    super(proxy, listener.client, isHttp2);
    const port = listener.gateway.serves;
    this.#caller = filters.caller;
    this.#filters = filters;
    this.request = proxy.headView;
    this.#routed = new RoutedView(proxy.headView, filters);
    this.#listener = listener;
    this.#hosts = virtualHostsOf(http);
    this.#hasOtherSettings =
      port.is === "tls" && port.servers.some((one) => !this.#acceptsAlike(one));
  }

  peersOf(from: Stream): Peers {
    return peersAt(this.#listener, this.#caller, from);
  }

  protected override clientOf(from: Stream): string {
    const address = this.#address;
    return address === from.peerAddress ? super.clientOf(from) : `${address}:0`;
  }

  protected override writtenFields(head: RequestHead): readonly HeaderField[] {
    const isBehindProxies = this.#listener.gateway.at.trustedProxies !== undefined;
    const fields = gatewayFields(head, this.#caller, isBehindProxies);
    return fields.filter(([name]) => !this.#filters.overridden.includes(name));
  }

  /** The client's address, according to trusted proxies. */
  get #address(): string {
    return clientAddress({
      caller: this.#caller,
      destination: reachedPort(this.#listener.gateway.at),
      request: this.request,
    });
  }

  /**
   * Uses the real client's address behind a trusted proxy, for consistent hashing by source
   * address.
   */
  override balance(
    route: HttpRoute,
    head: RequestHead,
    request: ActiveRequest,
  ): ForwardPlan | LocalReply | Pause {
    const plan = super.balance(route, head, request);
    const isProxied = this.#listener.gateway.at.trustedProxies !== undefined;
    if (!isProxied || plan.is !== "forward" || plan.cluster?.view.hashKey === undefined)
      return plan;
    return { ...plan, source: this.#address };
  }

  /** True if the server requires the same client certificates and also parses HTTP. */
  #acceptsAlike({ terms, serves, isApart }: GatewayTlsServer): boolean {
    const isRead = terms !== undefined && serves.is === "http" && isApart !== true;
    return (
      isRead && JSON.stringify(terms.clients) === JSON.stringify(this.#listener.clientRequirements)
    );
  }

  find(): HttpRoute | LocalReply {
    const host = this.#hosts.find(this.request.authority);
    if ((this.#hasOtherSettings || host === undefined) && this.#isMisdirected(host === undefined))
      return localReply(FAILURES.misdirected);
    if (host === undefined) return localReply(FAILURES.no_route);
    if (host.wantsHttps && !isByTls(this.request)) return HTTPS;
    const route = routeIn(host.routes, this.#routed);
    if (route === undefined) return localReply(FAILURES.no_route);
    return this.#blockingRoute(host.routes, route) ?? route;
  }

  /** An earlier route that responds with an error also blocks the other readings of its paths. */
  #blockingRoute(routes: readonly HttpRoute[], found: HttpRoute): HttpRoute | undefined {
    if (found === routes[0]) return undefined;
    for (const { path } of otherPaths(this.#routed, this.#hosts)) {
      const route = this.#routeWithPath(routes, path);
      const isError = route?.action.is === "direct" && route.action.status >= 400;
      if (isError && routes.indexOf(route) < routes.indexOf(found)) return route;
    }
    return undefined;
  }

  #routeWithPath(routes: readonly HttpRoute[], path: string): HttpRoute | undefined {
    const request = this.#routed;
    const target = path + request.path.slice(barePath(request.path).length);
    const { authority, user } = request;
    return routeIn(routes, { ...withTarget(request, authority, target), user });
  }

  /** Includes those of the other paths that an app may read, so that no spelling avoids a check. */
  authorizers(head: RequestHead): readonly ExtAuthzProvider[] {
    if (!this.#hosts.hasAuthorizers) return NO_AUTHORIZERS;
    const found = this.find();
    if (!("action" in found) || found === HTTPS || preflightReply(found, head))
      return NO_AUTHORIZERS;
    const { routes = [] } = this.#hosts.find(this.request.authority) ?? {};
    const others = pathReadings(this.request.path).map(({ path }) =>
      this.#routeWithPath(routes, path),
    );
    return [...new Set([found, ...others].flatMap((route) => route?.authorizer ?? []))];
  }

  readsPath(): boolean {
    const host = this.#hosts.find(this.request.authority);
    return (host !== undefined && routesReadPath(host.routes)) || this.#filters.readsPath();
  }

  routeFor(request: RequestView): HttpRoute | undefined {
    const host = this.#hosts.find(request.authority);
    // The views that plug-ins build have the client's address already.
    return host && routeIn(host.routes, request === this.request ? this.#routed : request);
  }

  /** Adds the CORS headers of the route that a denied request would have taken. */
  denied(reply: LocalReply, head: RequestHead): LocalReply {
    const route = head.find("origin") < 0 ? undefined : this.find();
    const cors = route !== undefined && "action" in route ? route.action.cors : undefined;
    return cors === undefined ? reply : withCors(reply, cors, head);
  }

  /**
   * True if the request is misdirected. Browsers reuse a connection for every host that its
   * certificate covers. This host belongs to another server on the port, and only that server
   * verifies its clients correctly or passes them through.
   */
  #isMisdirected(isUnknown: boolean): boolean {
    const { gateway, clientInfo } = this.#listener;
    const port = gateway.serves;
    if (port.is !== "tls") return false;
    const server = tlsServerFor(port, bareHost(this.request.authority));
    if (server === undefined || server === tlsServerFor(port, clientInfo.tls?.serverName))
      return false;
    return isUnknown || !this.#acceptsAlike(server);
  }
}

const isByTls = ({ scheme }: RequestView): boolean => scheme === "https";
