// Connections of local processes towards the mesh: which service was meant, what it speaks, and which route takes it.
import type { OriginalDestination, Stream } from "../../base/net/net.ts";
import type { RequestFamily } from "../../observe/metrics/request-metrics.ts";
import type { Protocol } from "../../policy/local-workload.ts";
import type { ServicePort } from "../../policy/snapshot.ts";
import type { Tracing } from "../../policy/telemetry.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { detectProtocol, type TakeOver } from "../connection/detection.ts";
import { type Destined, destinedFor, entersDirectly, serviceOf } from "../context/destination.ts";
import type { ClientView, MeshView } from "../context/mesh-view.ts";
import { OutboundFamilies } from "../context/outbound-metrics.ts";
import type { Plane } from "../context/proxy-context.ts";
import { lead } from "../filters/chain.ts";
import { DelayedAnswer } from "../filters/fault-delay.ts";
import { Routing } from "../filters/routing.ts";
import type { Exchange } from "../http/exchange.ts";
import type { HttpRole } from "../http/handler.ts";
import { HttpConnection } from "../http/http-connection.ts";
import type { Held } from "../http/paused-request.ts";
import type { Peers } from "../http/request/access-record.ts";
import type { ForwardPlan, LocalAnswer } from "../http/request/traffic-plan.ts";
import { carryOutboundTcp } from "./tcp.ts";
import { carryOutboundTls, isTls } from "./tls.ts";

export function serveOutbound(
  plane: Plane,
  view: MeshView,
  stream: Stream,
  original: OriginalDestination,
  workload: number | undefined,
): void {
  const client = view.client(workload);
  const destined = destinedFor(view, original, client);
  const protocol = protocolOf(view, destined, original);
  const { log } = plane.deps;
  if (log.isDebug)
    log.debug("outbound connection accepted", {
      from: `${stream.peerAddress}:${stream.peerPort}`,
      client: client.name,
      to: `${original.address}:${original.port}`,
      destination: serviceOf(view, destined)?.host ?? "not in the mesh",
      protocol,
    });
  const serve: TakeOver = (spoken, spoke) => {
    if (spoken === "http") serveOutboundHttp(plane, client, stream, original);
    else if (spoke === undefined && isTls(view, destined, original))
      carryOutboundTls(plane, client, destined, stream, original);
    else carryOutboundTcp(plane, client, destined, stream, original, { spoke });
  };
  const place = `to ${original.address} ${original.port}`;
  if (protocol === "auto") detectProtocol(stream, plane.context, place, serve);
  else serve(protocol === "http" ? "http" : "opaque");
}

function protocolOf(view: MeshView, destined: Destined, original: OriginalDestination): Protocol {
  if (destined.is === "listener") return "http";
  if (destined.is === "stranger") {
    // Looked at only where a Host could name one of ours; else a server that speaks first would be kept waiting for nothing.
    return view.isHttpPort(original.port) ? "auto" : "tcp";
  }
  return portOf(view, destined)?.protocol ?? "auto";
}

/** Of the service that was meant, or whose endpoint was dialled. */
function portOf(view: MeshView, destined: Destined): ServicePort | undefined {
  if (destined.is === "service") return destined.port;
  if (destined.is !== "endpoint") return undefined;
  const cluster = view.snapshot.clusters[view.tables.clusterOfEndpoint(destined.endpoint) ?? -1];
  const service = cluster === undefined ? undefined : view.snapshot.services[cluster.service];
  return service?.ports.find((p) => p.port === cluster?.port && p.protocol !== "udp");
}

function serveOutboundHttp(
  plane: Plane,
  client: ClientView,
  stream: Stream,
  original: OriginalDestination,
): void {
  const key = `${client.outboundPort} ${original.address} ${original.port}`;
  const role = client.mesh.role(key, () => new OutboundRole(plane, client, original));
  new HttpConnection(stream, role, plane.context);
}

const NO_IDENTITY = new Uint8Array(0);

class OutboundRole implements HttpRole {
  readonly #plane: Plane;
  readonly #original: OriginalDestination;
  #client: ClientView;
  #destined: Destined;
  #routing: Routing;
  #families: OutboundFamilies | undefined;
  #takesGrpcWeb: boolean | undefined;

  readonly #isHttp2: boolean;
  #http2: OutboundRole | undefined;

  constructor(plane: Plane, client: ClientView, original: OriginalDestination, isHttp2 = false) {
    this.#isHttp2 = isHttp2;
    this.#plane = plane;
    this.#client = client;
    this.#original = original;
    this.#destined = destinedFor(client.mesh, original, client);
    this.#routing = this.#newRouting();
  }

  #newRouting(): Routing {
    return new Routing(this.#plane, this.#client, this.#destined, this.#original, this.#isHttp2);
  }

  get forHttp2(): HttpRole {
    this.#http2 ??= new OutboundRole(this.#plane, this.#client, this.#original, true);
    return this.#http2;
  }

  decide(
    head: RequestHead,
    held: Held | undefined,
    from: Stream,
  ): ForwardPlan | LocalAnswer | Held {
    this.renew();
    if (held instanceof DelayedAnswer) return held.answer;
    return lead(this.#routing, head, held, from);
  }

  fieldsFor(): Uint8Array {
    return NO_IDENTITY;
  }

  get tracing(): Tracing | undefined {
    return this.#client.telemetry?.tracing?.client;
  }

  get takesGrpcWeb(): boolean {
    this.#takesGrpcWeb ??= portOf(this.#client.mesh, this.#destined)?.takesGrpcWeb === true;
    return this.#takesGrpcWeb;
  }

  /** The app of this host that it called is no longer ready. A health check must reconnect to reach it again. */
  get isOver(): boolean {
    return this.#destined.is === "stranger" && entersDirectly(this.#client, this.#original);
  }

  /** Who may call whom is decided at the other end. */
  mayStay(): boolean {
    return true;
  }

  tunnelFacts(): { readonly client: Pick<ClientView, "outboundPort" | "identity"> } {
    const { outboundPort, identity } = this.#client;
    return { client: { outboundPort, identity } };
  }

  renew(): void {
    const view = this.#plane.view;
    if (view === undefined || view === this.#client.mesh) return;
    this.#client = view.clientOf(this.#client);
    this.#destined = destinedFor(view, this.#original, this.#client);
    this.#routing = this.#newRouting();
    this.#families = undefined;
    this.#takesGrpcWeb = undefined;
  }

  peersOf(downstream: Stream): Peers {
    return this.#routing.peersOf(downstream);
  }

  familyOf(exchange: Exchange): RequestFamily {
    this.#families ??= new OutboundFamilies(this.#plane, this.#client.party);
    const asked = exchange.target ? undefined : serviceOf(this.#client.mesh, this.#destined);
    return this.#families.of(exchange, asked);
  }
}
