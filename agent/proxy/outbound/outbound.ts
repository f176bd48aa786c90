// The outbound path for connections of local processes: resolves the destination service, detects
// the protocol, and hands over to HTTP routing or the TCP relay.

import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination, Stream } from "#agent/base/net/net.ts";
import type { RequestFamily } from "#agent/observe/metrics/request-metrics.ts";
import { findListenerSettings, type ListenerSettings } from "#agent/policy/listener-settings.ts";
import type { Protocol } from "#agent/policy/local-workload.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import type { ServicePort } from "#agent/policy/snapshot.ts";
import type { Tracing } from "#agent/policy/telemetry.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { detectProtocol, type TakeOver } from "#agent/proxy/connection/detection.ts";
import {
  isNowBlocked,
  type ResolvedDestination,
  resolveDestination,
  serviceOf,
} from "#agent/proxy/context/destination.ts";
import type { ClientView, MeshView } from "#agent/proxy/context/mesh-view.ts";
import { OutboundFamilies } from "#agent/proxy/context/outbound-metrics.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { OutboundFilters } from "#agent/proxy/filters/outbound-filters.ts";
import { CORS_RESPONSE, withCors } from "#agent/proxy/filters/router/cors.ts";
import { DelayedReply } from "#agent/proxy/filters/router/fault-delay.ts";
import { Routing } from "#agent/proxy/filters/router/routing.ts";
import type { Exchange } from "#agent/proxy/http/exchange.ts";
import type { ActiveRequest } from "#agent/proxy/http/filter-state.ts";
import type { RequestHandler } from "#agent/proxy/http/handler.ts";
import { HttpConnection } from "#agent/proxy/http/http-connection.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import type { Peers } from "#agent/proxy/http/request/access-record.ts";
import type { ForwardPlan, LocalReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { ClientSources } from "./client-source.ts";
import { relayOutboundTcp } from "./tcp.ts";
import { isTls, relayOutboundTls } from "./tls.ts";

export function serveOutbound(
  proxy: ProxyContext,
  view: MeshView,
  stream: Stream,
  original: OriginalDestination,
  workload: number | undefined,
): void {
  const client = view.client(workload);
  const destination = resolveDestination(view, original, client);
  const protocol = protocolOf(view, destination, original);
  const { log } = proxy.deps;
  if (log.isDebug)
    log.debug("outbound connection accepted", {
      from: `${stream.peerAddress}:${stream.peerPort}`,
      client: client.name,
      to: `${original.address}:${original.port}`,
      destination: serviceOf(view, destination)?.host ?? "not in the mesh",
      protocol,
    });
  const serve: TakeOver = (detected, onFirstByte) => {
    if (detected === "http" || (detected === "http2" && hasGrpcRoute(client, destination)))
      serveOutboundHttp(proxy, client, stream, original);
    else if (onFirstByte === undefined && isTls(view, destination, original))
      relayOutboundTls(proxy, client, destination, stream, original);
    else relayOutboundTcp(proxy, client, destination, stream, original, { onFirstByte });
  };
  const destinationKey = `to ${original.address} ${original.port}`;
  if (protocol === "auto") detectProtocol(stream, proxy.context, destinationKey, serve);
  else serve(protocol === "http" ? "http" : "opaque");
}

const hasGrpcRoute = ({ mesh, workload }: ClientView, destination: ResolvedDestination): boolean =>
  destination.is === "service" &&
  mesh.tables.httpRoutesFor(workload, destination.port).some(({ isGrpc }) => isGrpc === true);

function protocolOf(
  view: MeshView,
  destination: ResolvedDestination,
  original: OriginalDestination,
): Protocol {
  if (destination.is === "listener") return "http";
  if (destination.is === "unknown") {
    // Detect the protocol only on ports where a Host header could name a mesh service. Elsewhere it
    // would only delay server-first protocols. A virtual IP already names its service.
    return view.isHttpPort(original.port) && !isVirtual(original.address) ? "auto" : "tcp";
  }
  return portOf(view, destination)?.protocol ?? "auto";
}

/** Returns the port of the dialled service, or of the service whose endpoint was dialled. */
function portOf(view: MeshView, destination: ResolvedDestination): ServicePort | undefined {
  if (destination.is === "service") return destination.port;
  if (destination.is !== "endpoint") return undefined;
  const cluster = view.snapshot.clusters[view.tables.clusterOfEndpoint(destination.endpoint) ?? -1];
  const service = cluster === undefined ? undefined : view.snapshot.services[cluster.service];
  return service?.ports.find((p) => p.port === cluster?.port && p.protocol !== "udp");
}

function serveOutboundHttp(
  proxy: ProxyContext,
  client: ClientView,
  stream: Stream,
  original: OriginalDestination,
): void {
  const key = `${client.outboundPort} ${original.address} ${original.port}`;
  const handler = client.mesh.requestHandler(
    key,
    () => new OutboundHandler(proxy, client, original),
  );
  new HttpConnection(stream, handler, proxy.context);
}

export interface OutboundTunnelFacts {
  readonly client: Pick<ClientView, "outboundPort" | "identity">;
  readonly original: OriginalDestination;
  /** True if the mesh did not know the destination when the connection was accepted. */
  readonly wasUnknown: boolean;
}

/** The destination's agent does the authorization. Only the outbound policy applies here. */
export function isTunnelAllowed(
  view: MeshView,
  { client, original, wasUnknown }: OutboundTunnelFacts,
  { authority }: RequestView,
): boolean {
  const current = view.clientOf(client);
  const named =
    view.tables.serviceByHost(authority, original.port, current) ??
    view.tables.serviceByHost(authority, original.port);
  const mayBeRerouted = view.snapshot.workloads[current.workload ?? -1]?.plugins !== undefined;
  if (
    mayBeRerouted &&
    current.outboundPolicy === "registry_only" &&
    named &&
    current.isHidden(named)
  )
    return false;
  return !isNowBlocked(current, original, named, wasUnknown);
}

const NO_IDENTITY = new Uint8Array(0);

class OutboundHandler implements RequestHandler {
  readonly mayQueue = true;
  readonly isTransparent = true;
  readonly sources: ClientSources;
  settings: ListenerSettings | undefined;
  readonly #proxy: ProxyContext;
  readonly #original: OriginalDestination;
  #client: ClientView;
  #destination: ResolvedDestination;
  #routing: Routing;
  #hasFilters: boolean;
  /** Created at its first use. */
  #filters: OutboundFilters | undefined;
  #families: OutboundFamilies | undefined;
  #takesGrpcWeb: boolean | undefined;

  /** The source identity and the kind of destination when its connections were accepted. */
  readonly #identity: string;
  readonly #wasUnknown: boolean;
  isObsolete = false;
  isUnusable = false;

  readonly #isHttp2: boolean;
  #http2: OutboundHandler | undefined;

  constructor(
    proxy: ProxyContext,
    client: ClientView,
    original: OriginalDestination,
    isHttp2 = false,
  ) {
    this.#isHttp2 = isHttp2;
    this.#proxy = proxy;
    this.#client = client;
    this.#original = original;
    this.sources = new ClientSources(original.address, proxy.deps);
    this.#destination = resolveDestination(client.mesh, original, client);
    this.#routing = this.#newRouting();
    this.#hasFilters = proxy.outboundFilterChain(client).filters.length > 0;
    this.settings = this.#findSettings();
    this.#identity = client.identity;
    this.#wasUnknown = this.#destination.is === "unknown";
    this.isObsolete = this.#isDrained;
  }

  /** A client of a headless service must reconnect to reach another endpoint. */
  get #isDrained(): boolean {
    const destination = this.#destination;
    const { endpoints } = this.#client.mesh.snapshot;
    return destination.is === "endpoint" && endpoints[destination.endpoint]?.isDrained === true;
  }

  #findSettings(): ListenerSettings | undefined {
    const { mesh, workload = -1 } = this.#client;
    return findListenerSettings(mesh.snapshot.workloads[workload], "OUTBOUND", this.#original);
  }

  #newRouting(): Routing {
    return new Routing(this.#proxy, this.#client, this.#destination, this.#original, this.#isHttp2);
  }

  get namespace(): string {
    return this.#client.party.namespace;
  }

  get forHttp2(): RequestHandler {
    this.#http2 ??= new OutboundHandler(this.#proxy, this.#client, this.#original, true);
    return this.#http2;
  }

  readsPath(head: RequestHead): boolean {
    this.refresh();
    return this.#outboundFilters().readsPath(head.authority);
  }

  #outboundFilters(): OutboundFilters {
    this.#filters ??= new OutboundFilters(
      this.#proxy,
      this.#client,
      this.#destination,
      this.#original,
    );
    return this.#filters;
  }

  decide(head: RequestHead, request: ActiveRequest): ForwardPlan | LocalReply | Pause {
    const { pause } = request.filterState;
    this.refresh();
    if (pause instanceof DelayedReply) return pause.reply;
    // A resumed request may have work left in a filter whose policy is gone.
    if (!this.#hasFilters && pause === undefined) return this.#routing.route(head, request);
    const filters = this.#outboundFilters();
    const stopped = filters.run(request);
    if (stopped === undefined)
      return filters.finish(this.#routingAfter(filters).route(head, request));
    if (stopped.is === "paused" || head.find("origin") < 0) return stopped;
    if (stopped.details === CORS_RESPONSE)
      return this.#routingAfter(filters).routePreflight(stopped, head, request);
    const cors = filters.routeFor(filters.view)?.action.cors;
    return cors === undefined ? stopped : withCors(stopped, cors, head);
  }

  /** A rerouted request goes where it would if the workload had dialled its new service. */
  #routingAfter({ rerouted }: OutboundFilters): Routing {
    if (rerouted === undefined) return this.#routing;
    const { address, port } = this.#original;
    const dialled = { address: rerouted.service.vip4 ?? address, port };
    return new Routing(this.#proxy, this.#client, rerouted, dialled, this.#isHttp2);
  }

  fieldsFor(): Uint8Array {
    return NO_IDENTITY;
  }

  get tracing(): Tracing | undefined {
    return this.#client.telemetry?.tracing?.client;
  }

  get takesGrpcWeb(): boolean {
    this.#takesGrpcWeb ??= portOf(this.#client.mesh, this.#destination)?.takesGrpcWeb === true;
    return this.#takesGrpcWeb;
  }

  reauthorize(request: RequestView): boolean {
    this.refresh();
    return isTunnelAllowed(this.#client.mesh, this.tunnelFacts().outbound, request);
  }

  tunnelFacts(): { readonly outbound: OutboundTunnelFacts } {
    const { outboundPort, identity } = this.#client;
    const client = { outboundPort, identity };
    return { outbound: { client, original: this.#original, wasUnknown: this.#wasUnknown } };
  }

  refresh(): void {
    const view = this.#proxy.view;
    if (view === undefined || view === this.#client.mesh) return;
    this.#client = view.clientOf(this.#client);
    this.#destination = resolveDestination(view, this.#original, this.#client);
    this.#routing = this.#newRouting();
    this.#hasFilters = this.#proxy.outboundFilterChain(this.#client).filters.length > 0;
    this.#filters = undefined;
    this.#families = undefined;
    this.#takesGrpcWeb = undefined;
    this.settings = this.#findSettings();
    const [destination, original] = [this.#destination, this.#original];
    // A new connection would be rejected, or be served as an inbound one. See Routing.#byHost().
    this.isUnusable =
      destination.is === "unknown" &&
      (view.isMeshOnly(original) || view.ownPortAt(original) !== undefined);
    // Requests to an unknown address leave as HTTP/1.1, which a former endpoint may not speak.
    const isPassedThrough =
      destination.is === "unknown" && (isVirtual(original.address) || !this.#wasUnknown);
    const isOpaque = isPassedThrough || portOf(view, destination)?.protocol === "tcp";
    this.isObsolete =
      this.isUnusable || isOpaque || this.#isDrained || this.#client.identity !== this.#identity;
  }

  peersOf(downstream: Stream): Peers {
    return this.#routing.peersOf(downstream);
  }

  familyOf(exchange: Exchange): RequestFamily {
    this.#families ??= new OutboundFamilies(this.#proxy, this.#client.party);
    const requested = exchange.target ? undefined : serviceOf(this.#client.mesh, this.#destination);
    return this.#families.of(exchange, requested);
  }
}
