// The inbound path: terminates TLS if configured, detects the protocol, and serves HTTP requests to
// a local workload's app.

import type { Stream } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import { STOPPING_SLOT } from "#agent/base/slots.ts";
import { UNPROCESSED_FIELD } from "#agent/contracts/mesh/partner.ts";
import { RequestFamily } from "#agent/observe/metrics/request-metrics.ts";
import { hasAllowPolicy } from "#agent/policy/authz/kept-out.ts";
import { partnerOf } from "#agent/policy/authz/partners.ts";
import { fieldBytes } from "#agent/policy/jwt/token-output.ts";
import { findListenerSettings, type ListenerSettings } from "#agent/policy/listener-settings.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";
import type { Tracing } from "#agent/policy/telemetry.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { type DetectedProtocol, detectProtocol } from "#agent/proxy/connection/detection.ts";
import type { OnFirstByte } from "#agent/proxy/connection/server-first.ts";
import { appCluster } from "#agent/proxy/context/app-cluster.ts";
import {
  type Arrival,
  arrivalKey,
  callerOf,
  continueInbound,
  deniedAt,
  type Inbound,
  type InboundFacts,
  inboundFor,
  inboundPeers,
  inboundTraffic,
  isReleased,
  refreshInbound,
  trafficKey,
} from "#agent/proxy/context/arrival.ts";
import { callerFields, clientOf, fitCertificate } from "#agent/proxy/context/identity-headers.ts";
import type { MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext, RefusalReason } from "#agent/proxy/context/proxy-context.ts";
import { InboundFilters } from "#agent/proxy/filters/inbound-filters.ts";
import type { ActiveRequest } from "#agent/proxy/http/filter-state.ts";
import type { RequestHandler } from "#agent/proxy/http/handler.ts";
import { HttpConnection } from "#agent/proxy/http/http-connection.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import type { Peers } from "#agent/proxy/http/request/access-record.ts";
import { withDecision } from "#agent/proxy/http/request/denial.ts";
import {
  type ForwardPlan,
  type LocalReply,
  localReply,
  plainPlan,
} from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { ALPN_HBONE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { relayInboundTcp, relayInboundTls } from "./tcp.ts";
import { terminateInboundTls } from "./tls.ts";

export function serveInbound(
  proxy: ProxyContext,
  inbound: Inbound,
  arrival: Arrival,
  stream: Stream,
): void {
  const { endsTls } = inbound.at.port;
  if (endsTls !== undefined && !(arrival.is === "plain" && arrival.tls !== undefined)) {
    terminateInboundTls(proxy, inbound, arrival, endsTls, stream, (terminated, within) => {
      const now = proxy.view && refreshInbound(proxy.view, inbound, terminated); // the snapshot may have changed meanwhile
      if (now !== undefined) serveInbound(proxy, now, terminated, within);
      else proxy.refuse(within, "not_declared", deniedAt(inbound));
    });
    return;
  }
  const caller = callerOf(arrival, stream);
  const serve = (now: Inbound, protocol: DetectedProtocol, onFirstByte?: OnFirstByte): void => {
    if (now.at.port.isTls === true) relayInboundTls(proxy, now, arrival, caller, stream);
    else if (protocol === "http") serveInboundHttp(proxy, now, arrival, caller, stream);
    else relayInboundTcp(proxy, now, arrival, caller, stream, { onFirstByte });
  };
  const { appAddress, appPort } = inbound.at.port;
  const protocol = protocolAt(inbound, arrival);
  if (protocol !== undefined) serve(inbound, protocol);
  else
    detectProtocol(stream, proxy.context, `at ${appAddress} ${appPort}`, (found, onFirstByte) => {
      const now = proxy.view && continueInbound(proxy.view, inbound, arrival); // the snapshot may have changed meanwhile
      if (now !== undefined) serve(now, protocolAt(now, arrival) ?? found, onFirstByte);
      else proxy.refuse(stream, "not_declared", deniedAt(inbound));
    });
}

type WireProtocol = "http" | "opaque";

/**
 * Returns how to parse a connection, or undefined if protocol detection decides. Traffic to a port
 * declared as HTTP is always parsed as HTTP, regardless of the client's ALPN. That app trusts our
 * identity headers, and its policies and limits apply to requests.
 */
function protocolAt(
  { at: { port }, isSanitizedByPeer }: Inbound,
  arrival: Arrival,
): WireProtocol | undefined {
  if (port.protocol !== "auto") return port.protocol === "http" ? "http" : "opaque";
  if (arrival.is !== "mesh" || arrival.alpn === ALPN_HBONE) return undefined;
  return isSanitizedByPeer === true ? "http" : "opaque"; // the client's agent has already detected the protocol
}

function serveInboundHttp(
  proxy: ProxyContext,
  inbound: Inbound,
  arrival: Arrival,
  caller: Caller,
  stream: Stream,
): void {
  const key = `${arrivalKey(arrival)} ${caller.identity} ${caller.address} ${inbound.isSanitizedByPeer} ${caller.groups && JSON.stringify(caller.groups)}`;
  const handler = inbound.view.requestHandler(
    key,
    () => new InboundHandler(proxy, inbound, arrival, caller),
  );
  new HttpConnection(stream, handler, proxy.context);
}

/** `forwarded` is the variant for a request that already has x-forwarded-for. */
const fieldsOf = (inbound: Inbound, caller: Caller) => ({
  own: fieldBytes(callerFields(inbound, caller, false)),
  forwarded: fieldBytes(callerFields(inbound, caller, true)),
});

const settingsOf = ({ workload, reached, serverName }: Inbound) =>
  findListenerSettings(workload, "INBOUND", reached, serverName);

class InboundHandler implements RequestHandler {
  readonly mayQueue = true;
  settings: ListenerSettings | undefined;
  readonly #proxy: ProxyContext;
  readonly #arrival: Arrival;
  readonly #caller: Caller;
  #inbound: Inbound;
  #view: MeshView;
  /** Undefined if the port was removed after the connection was opened. */
  #filters: InboundFilters | undefined;
  /** The port has left the mesh, and each connection serves one more request. */
  #isReleased = false;
  /** An ALLOW policy may have admitted an open tunnel past the host's firewall. */
  #hadAllowPolicy = false;
  #fields: { readonly own: Uint8Array; readonly forwarded: Uint8Array };
  #plan: ForwardPlan;
  #family: RequestFamily | undefined;

  constructor(proxy: ProxyContext, inbound: Inbound, arrival: Arrival, caller: Caller) {
    this.#proxy = proxy;
    this.#inbound = inbound;
    this.#view = inbound.view;
    this.#arrival = arrival;
    this.#caller = caller;
    this.#filters = new InboundFilters(proxy, inbound, caller);
    this.#plan = this.#buildPlan();
    this.#fields = fieldsOf(inbound, caller);
    this.settings = settingsOf(inbound);
  }

  get namespace(): string {
    return this.#inbound.workload.namespace;
  }

  readsPath(): boolean {
    this.refresh();
    return this.#filters?.readsPath() === true;
  }

  decide(head: RequestHead, request: ActiveRequest): ForwardPlan | LocalReply | Pause {
    this.refresh();
    if (this.#filters === undefined) {
      request.from.agent?.mark(MARK.unprocessed);
      return this.#gone(this.#proxy.headView);
    }
    if (this.#caller.identity === undefined)
      this.#proxy.context.traceGate?.limit(this.tracing, this.#inbound.workload.identity, head);
    if (this.#inbound.at.port.endsTls !== undefined) {
      head.scheme = "https";
      head.drop("x-forwarded-proto"); // fieldsFor() sets it again
    }
    if (request.filterState.pause === undefined) this.#filters.record();
    const stopped = this.#filters.run(request);
    if (stopped !== undefined) return stopped;
    if (this.#plan.cluster?.isStale === true) this.#plan = this.#buildPlan();
    return this.#filters.finish(this.#plan);
  }

  get client(): string | undefined {
    return this.#filters?.client;
  }

  #buildPlan(): ForwardPlan {
    const cluster = appCluster(this.#proxy, this.#inbound, this.#arrival, this.#caller);
    const plan = plainPlan("default", cluster);
    const [arrival, call] = [
      this.#arrival,
      { caller: this.#caller, destination: this.#inbound.reached },
    ];
    return arrival.is === "mesh" && partnerOf(call) !== undefined
      ? { ...plan, unprocessedFields: [[UNPROCESSED_FIELD, arrival.serverName]] }
      : plan;
  }

  fieldsFor(head: RequestHead, { request: { drops, tail } }: ForwardPlan): Uint8Array {
    const { own, forwarded } = this.#fields;
    const isForwarded = own.length > 0 && head.find("x-forwarded-for") >= 0;
    const client = clientOf(this.#inbound, this.#caller, head);
    if (drops.length > 0 || client !== undefined) {
      // Slow path: a filter replaced one of these headers, or a gateway sent the request.
      const certificate = client && fitCertificate(client, own.length + tail.length);
      const fields = callerFields(this.#inbound, this.#caller, isForwarded, certificate);
      return fieldBytes(fields.filter(([name]) => !drops.includes(name)));
    }
    return isForwarded ? forwarded : own;
  }

  get tracing(): Tracing | undefined {
    return this.#filters && this.#inbound.workload.telemetry?.tracing?.server;
  }

  get takesGrpcWeb(): boolean {
    return this.#inbound.at.port.takesGrpcWeb === true;
  }

  /** True if the port is gone, or its new connections are not parsed as HTTP. */
  get isObsolete(): boolean {
    // A client without an agent must reconnect to reach another host.
    if (this.#inbound.isSanitizedByPeer !== true && this.#isLeaving) return true;
    const { protocol } = this.#inbound.at.port;
    if (this.#isReleased) return true;
    return this.#filters === undefined || (protocol !== "http" && protocol !== "auto");
  }

  get #isLeaving(): boolean {
    const { workload, at } = this.#inbound;
    if (workload.isDrained) return true;
    return at.port.isExported === true && this.#proxy.deps.slots.read(STOPPING_SLOT) === 1;
  }

  /** A client's agent is left to close its streams, because it resends their requests elsewhere. */
  get isUnusable(): boolean {
    return this.#filters === undefined && this.#inbound.isSanitizedByPeer !== true;
  }

  reauthorize(request: RequestView): boolean {
    this.refresh();
    const { hostAccess } = this.#proxy;
    if (this.#hadAllowPolicy && hostAccess.keptOutBy(this.#inbound, this.#caller)) return false;
    return this.#filters !== undefined && this.#filters.reauthorize(request);
  }

  tunnelFacts(): { readonly inbound: InboundFacts } {
    return { inbound: { arrival: this.#arrival, identity: this.#inbound.workload.identity } };
  }

  #gone(request: RequestView): LocalReply {
    const isDeclared = inboundFor(this.#view, this.#arrival) !== undefined;
    const by: RefusalReason = isDeclared ? "tls_changed" : "not_declared";
    const why = { cause: "connection", by } as const;
    const decision = this.#proxy.deps.decisions.record({
      ...why,
      ...deniedAt(this.#inbound),
      workload: undefined,
      caller: this.#caller,
      request,
    });
    return withDecision(localReply(FAILURES.port_changed), decision, why);
  }

  /** Switches to the current snapshot. */
  refresh(): void {
    const { view } = this.#proxy;
    if (view === undefined || view === this.#view) return;
    this.#view = view;
    this.#hadAllowPolicy ||= hasAllowPolicy(
      this.#inbound.workload.authorization,
      this.#inbound.reached,
    );
    const inbound = refreshInbound(view, this.#inbound, this.#arrival);
    // Filters, such as a login, cannot run without their configuration.
    this.#isReleased =
      inbound === undefined && this.#filters?.isEmpty === true && isReleased(view, this.#inbound);
    if (this.#isReleased) return;
    this.#filters = inbound && new InboundFilters(this.#proxy, inbound, this.#caller);
    if (inbound === undefined) return;
    this.#inbound = inbound;
    this.#fields = fieldsOf(inbound, this.#caller);
    this.settings = settingsOf(inbound);
    this.#plan = this.#buildPlan();
    this.#family = undefined;
  }

  familyOf(): RequestFamily {
    this.#family ??= this.#findFamily();
    return this.#family;
  }

  #findFamily(): RequestFamily {
    const inbound = this.#inbound;
    const caller = this.#caller;
    return inbound.view.requestFamily(
      trafficKey(inbound, caller),
      () => new RequestFamily(this.#proxy.deps.metrics, inboundTraffic(inbound, caller)),
    );
  }

  peersOf(downstream: Stream): Peers {
    return inboundPeers(this.#inbound, this.#arrival, this.#caller, downstream);
  }
}
