// Reads the attributes that agent/plugin/attributes.ts lists, and Istio's node metadata.
import { toByteString } from "#agent/base/bytes.ts";
import { addressText } from "#agent/base/net/address-text.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { TlsDetails } from "#agent/base/net/tls-settings.ts";
import { flagBits } from "#agent/contracts/logs/response-flags.ts";
import { CLUSTER_ID } from "#agent/observe/metrics/request-metrics.ts";
import { type AttributeName, headerValues } from "#agent/plugin/attributes.ts";
import type { MessageHeaders } from "#agent/plugin/http/message-headers.ts";
import type { Pipeline } from "#agent/plugin/http/pipeline.ts";
import type { PropertyValue } from "#agent/plugin/plugin.ts";
import type { Cluster } from "#agent/policy/clusters.ts";
import type { EndUser } from "#agent/policy/end-user.ts";
import type { HttpRoute } from "#agent/policy/routing.ts";
import { grpcStatusOfHttp } from "#agent/protocol/grpc.ts";
import { endpointParty } from "#agent/proxy/context/destination.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import type { FilteredExchange } from "#agent/proxy/http/stream-filter.ts";
import { istioAuthnMetadata, readStructs, toProperty } from "./metadata.ts";
import type { PluginRequest } from "./plugin-chain.ts";
import { routedView, viewOfFields } from "./request-head.ts";

export interface RequestFacts {
  /** Only the members that describe its connection are valid. */
  readonly request: PluginRequest;
  readonly from: Stream | undefined;
  readonly pipeline: Pipeline;
  readonly exchange: FilteredExchange | undefined;
  readonly startMs: number;
  readonly minorVersion: number;
  /** The client's address according to trusted proxies. */
  readonly proxiedClient: string | undefined;
  readonly user: EndUser | undefined;
  readonly authorizerMetadata: readonly Uint8Array[] | undefined;
  /** The connection on which the response arrived, and the time of its last byte. */
  readonly upstreamStream: Stream | undefined;
  readonly upstreamEndMs: number | undefined;
  /** A copy, because a closed stream has no address. */
  readonly upstreamLocalEnd: string | undefined;
}

type Messages = Pick<RequestFacts, "pipeline">;
type Reader = (facts: RequestFacts, proxy: ProxyContext) => PropertyValue | undefined;

const header = (name: string) => (facts: Messages) =>
  headerValues(facts.pipeline.request.headers, name, "request")[0];
const responseHeader = ({ pipeline }: Messages, name: string) =>
  pipeline.response.trailers?.values(name)[0] ?? pipeline.response.headers?.values(name)[0];
const path = header(":path");
const numberOf = (text: string | undefined) =>
  /^\d+$/.test(text ?? "") ? Number(text) : undefined;
const sizeOf = (headers: MessageHeaders | undefined): number =>
  headers?.fields.reduce((sum, { name, value }) => sum + name.length + value.length, 0) ?? 0;
const inboundOf = ({ request }: RequestFacts) =>
  "inbound" in request ? request.inbound : undefined;
/** The port of the local app, unless the request is outbound or at a gateway. */
const appPortOf = (facts: RequestFacts) =>
  inboundOf(facts)?.isGatewayPort ? undefined : inboundOf(facts)?.at.port;
const snapshotOf = ({ request }: RequestFacts) =>
  ("inbound" in request ? request.inbound.view : request.client.mesh).snapshot;
const destinationOf = ({ request }: RequestFacts) =>
  "inbound" in request ? request.inbound.reached : request.original;
/** An outbound request's connection is local, and has no TLS. */
const peerOf = (facts: RequestFacts) => inboundOf(facts) && facts.request.caller.identity;
const ownIdentityOf = (facts: RequestFacts) => peerOf(facts) && inboundOf(facts)?.workload.identity;
const endpointOf = ({ exchange }: RequestFacts) => exchange?.attempts.target?.endpoint;
const tlsOf = (stream: Stream | undefined): TlsDetails | undefined =>
  stream && (stream.tlsControl?.tlsDetails ?? tlsOf(stream.multiplexed?.parent));
const connectionOf = ({ from }: RequestFacts) =>
  from?.http2Client ? from.multiplexed?.parent : from;
const downstreamTls = ({ from }: RequestFacts) => tlsOf(from);
const upstreamTls = ({ upstreamStream }: RequestFacts) => tlsOf(upstreamStream);

const OF_MESSAGES = {
  "request.path": path,
  "request.url_path": (facts) => path(facts)?.split("?", 1)[0],
  "request.query": (facts) => path(facts)?.replace(/^[^?]*\??/, ""),
  "request.host": header(":authority"),
  "request.scheme": header(":scheme"),
  "request.method": header(":method"),
  "request.referer": header("referer"),
  "request.useragent": header("user-agent"),
  "request.id": header("x-request-id"),
  "request.size": (facts) =>
    numberOf(header("content-length")(facts)) ?? facts.pipeline.request.receivedBytes,
  "request.headers_bytes": ({ pipeline }) => sizeOf(pipeline.request.headers),
  "request.total_size": ({ pipeline: { request } }) =>
    sizeOf(request.headers) + request.receivedBytes,
  "response.headers_bytes": ({ pipeline }) => sizeOf(pipeline.response.headers),
  "response.code": (facts) => numberOf(responseHeader(facts, ":status")),
  "response.grpc_status": (facts) => {
    const status = responseHeader(facts, ":status");
    return numberOf(
      responseHeader(facts, "grpc-status") ?? (status && grpcStatusOfHttp(Number(status))),
    );
  },
} satisfies Record<string, (facts: Messages) => PropertyValue | undefined>;

/** The attributes that need no connection, for `meshctl resource plugin test`. */
export const messageProperty = (name: string, pipeline: Pipeline) =>
  Object.hasOwn(OF_MESSAGES, name)
    ? OF_MESSAGES[name as keyof typeof OF_MESSAGES]({ pipeline })
    : undefined;

const OF_TLS = {
  tls_version: ({ version }) => version,
  subject_local_certificate: ({ local }) => local?.subject ?? "",
  subject_peer_certificate: ({ peer }) => peer?.subject ?? "",
  dns_san_local_certificate: ({ local }) => local?.dnsNames[0],
  dns_san_peer_certificate: ({ peer }) => peer?.dnsNames[0],
  uri_san_local_certificate: ({ local }) => local?.uris[0],
  uri_san_peer_certificate: ({ peer }) => peer?.uris[0],
  sha256_peer_certificate_digest: ({ peer }) => peer?.sha256,
  peer_certificate: ({ peer }) => peer?.pem,
} satisfies Record<string, (tls: TlsDetails) => string | undefined>;

function tlsReaders<Side extends string>(side: Side, find: typeof downstreamTls) {
  const readers = Object.entries(OF_TLS).map(([name, read]): [string, Reader] => [
    `${side}.${name}`,
    (facts) => {
      const tls = find(facts);
      return tls && read(tls);
    },
  ]);
  return Object.fromEntries(readers) as Record<`${Side}.${keyof typeof OF_TLS}`, Reader>;
}

const READERS: Record<AttributeName, Reader> = {
  ...OF_MESSAGES,
  ...tlsReaders("connection", downstreamTls),
  ...tlsReaders("upstream", upstreamTls),
  "request.protocol": ({ from, minorVersion }) =>
    from?.http2Client ? "HTTP/2" : `HTTP/1.${minorVersion}`,
  "request.time": ({ startMs }, { context, deps }) =>
    deps.clock.wallMs() - (context.nowMs() - startMs),
  "request.duration": ({ startMs }, { context }) => context.nowMs() - startMs,
  "response.code_details": ({ pipeline, exchange }) =>
    pipeline.response.headers && exchange?.details,
  "response.flags": ({ exchange }) => flagBits(exchange?.flags ?? "-"),
  "response.size": ({ exchange }) => exchange?.response.contentBytes ?? 0,
  "response.total_size": ({ exchange, pipeline: { response } }) =>
    (exchange?.response.contentBytes ?? 0) + sizeOf(response.headers) + sizeOf(response.trailers),
  "response.backend_latency": ({ exchange, upstreamEndMs }) =>
    exchange && upstreamEndMs && Math.max(0, upstreamEndMs - exchange.attemptStartMs),
  "source.address": (facts) => addressText(...sourceOf(facts)),
  "source.port": (facts) => sourceOf(facts)[1],
  "destination.address": (facts) =>
    addressText(destinationOf(facts).address, destinationOf(facts).port),
  "destination.port": (facts) => destinationOf(facts).port,
  "connection.id": connectionId,
  "connection.mtls": (facts) => (peerOf(facts) ?? inboundOf(facts)?.certificate) !== undefined,
  "connection.peer_certificate_valid": (facts) =>
    (peerOf(facts) ?? facts.from?.peerExpiry) !== undefined,
  "connection.requested_server_name": (facts) =>
    inboundOf(facts)?.serverName ?? connectionOf(facts)?.mesh?.serverName ?? "",
  // A container on this host has an identity without TLS.
  "connection.uri_san_peer_certificate": (facts) =>
    peerOf(facts) ?? downstreamTls(facts)?.peer?.uris[0],
  "connection.uri_san_local_certificate": (facts) =>
    ownIdentityOf(facts) ?? downstreamTls(facts)?.local?.uris[0],
  "upstream.address": (facts) => endpointOf(facts)?.id,
  "upstream.port": (facts) => endpointOf(facts)?.port,
  "upstream.local_address": ({ upstreamLocalEnd }) => upstreamLocalEnd,
  "upstream.num_endpoints": (facts) =>
    (facts.exchange?.plan?.cluster?.view.targets ?? expectedCluster(facts)?.endpoints)?.length,
  "upstream.request_attempt_count": ({ exchange }) => exchange?.attempts.attempts ?? 0,
  "upstream.transport_failure_reason": ({ exchange }) =>
    exchange?.plan && (exchange.attempts.transportFailure ?? ""),
  "xds.cluster_name": clusterName,
  "xds.cluster_metadata": clusterMetadata,
  "xds.upstream_host_metadata": upstreamHostMetadata,
  "xds.route_name": routeName,
  // Envoy's TrafficDirection. Istio's gateways are outbound.
  "xds.listener_direction": (facts) => (appPortOf(facts) ? 1 : 2),
  "metadata.filter_metadata.envoy.filters.http.jwt_authn": ({ user }) =>
    user && { payload: toProperty(user.claims) },
  "metadata.filter_metadata.envoy.filters.http.ext_authz": (facts) =>
    readStructs(facts.authorizerMetadata),
  "metadata.filter_metadata.istio_authn": (facts) =>
    istioAuthnMetadata(facts.user, peerOf(facts), snapshotOf(facts).trustDomain),
  "filter_state.io.istio.peer_principal": peerOf,
  "filter_state.io.istio.local_principal": ownIdentityOf,
  // Unlike xds.route_name, it follows the changes of earlier plug-ins, as the router will.
  "ext_proc.route": ({ request: { router }, pipeline, user }, { context }) => {
    const { headers } = pipeline.request;
    if (router === undefined || headers === undefined) return "default";
    return router.routeFor(routedView(headers, user, context.pathNormalization))?.name;
  },
  "ext_proc.listener": ({ request }) => {
    if (!("inbound" in request)) return "outbound";
    return request.inbound.isGatewayPort ? "gateway" : "inbound";
  },
  "lua.tls": downstreamTls,
  "lua.direct_source_address": ({ from }) => from && addressText(from.peerAddress, from.peerPort),
};

export const requestProperty = (name: string, facts: RequestFacts, proxy: ProxyContext) =>
  Object.hasOwn(READERS, name) ? READERS[name as AttributeName](facts, proxy) : undefined;

/** Certificates and metadata are expensive, and need no Exchange. */
const EXPIRING = Object.entries(READERS).filter(
  ([name]) => !/^metadata|^ext_proc|certificate|[.]tls/.test(name),
);

/** Copies the attributes that may become unreadable when the request has ended. */
export const requestProperties = (facts: RequestFacts, proxy: ProxyContext) =>
  new Map(EXPIRING.map(([name, read]) => [name, read(facts, proxy)]));

function sourceOf({ from, proxiedClient }: RequestFacts): [address: string, port: number] {
  const { peerAddress = "", peerPort = 0 } = from ?? {};
  return proxiedClient === undefined || proxiedClient === peerAddress
    ? [peerAddress, peerPort]
    : [proxiedClient, 0];
}

const connectionIds = new WeakMap<Stream, number>();

/** Random, because a counter would repeat on other threads, and reveal other workloads' traffic. */
function connectionId(facts: RequestFacts, { deps: { random } }: ProxyContext): number | undefined {
  const connection = connectionOf(facts);
  if (connection === undefined) return undefined;
  if (!connectionIds.has(connection))
    connectionIds.set(connection, (random.int32() >>> 12) * 2 ** 32 + (random.int32() >>> 0));
  return connectionIds.get(connection);
}

/** Envoy matches a route before its filters run. The agent does so only if a plug-in reads it. */
const expectedRoute = ({ request, pipeline, user }: RequestFacts): HttpRoute | undefined =>
  request.router?.routeFor(viewOfFields(pipeline.request.headers?.received ?? [], user));

/** As in Istio, this is the rule's own name, without its resource. An unnamed rule has none. */
function routeName(facts: RequestFacts): string {
  if (facts.request.router === undefined) return "default";
  const { name = "" } = facts.exchange?.plan ?? expectedRoute(facts) ?? {};
  return toByteString(name.replace(/^[^:]*:(?:\d+$)?/, ""));
}

function clusterName(facts: RequestFacts): string | undefined {
  const port = appPortOf(facts);
  if (port !== undefined) return `inbound|${port.appPort}||`;
  return facts.exchange?.clusterName ?? expectedCluster(facts)?.name;
}

/** As in Istio, an inbound cluster lists every service of its port. */
function clusterMetadata(facts: RequestFacts): PropertyValue | undefined {
  const all = snapshotOf(facts).services;
  const plan = facts.exchange?.plan;
  const found = appPortOf(facts)?.services.map(({ service }) => all[service]) ?? [
    plan ? plan.cluster?.view.service : all[expectedCluster(facts)?.service ?? -1],
  ];
  const services = [...new Set(found)].flatMap((service) =>
    service ? [{ host: service.host, name: service.name, namespace: service.namespace }] : [],
  );
  return services.length === 0 ? undefined : { filter_metadata: { istio: { services } } };
}

/** Istio describes the endpoints of services, but not the local app or an original destination. */
function upstreamHostMetadata(facts: RequestFacts): PropertyValue | undefined {
  const target = facts.exchange?.attempts.target;
  if (target === undefined || appPortOf(facts)) return undefined;
  const { workload, namespace, app, version } = endpointParty(target);
  if (namespace === "unknown") return undefined;
  const revision = version === "unknown" || version === "latest" ? "" : version;
  const fields = [workload, namespace, app, revision, CLUSTER_ID];
  return { filter_metadata: { istio: { workload: fields.join(";") } } };
}

/** Undefined for a route with weights, because the router has not chosen yet. */
function expectedCluster(facts: RequestFacts): Cluster | undefined {
  const action = expectedRoute(facts)?.action;
  if (action?.is !== "forward" || action.destinations.length > 1) return undefined;
  return snapshotOf(facts).clusters[action.destinations[0]?.cluster ?? -1];
}

/** Reads `node.id`, `node.cluster` or `node.metadata`, in Istio's formats. */
export function workloadProperty(
  name: string,
  client: ClientView | undefined,
): PropertyValue | undefined {
  const workload = client?.mesh.snapshot.workloads[client.workload ?? -1];
  if (client === undefined || workload === undefined) return undefined;
  const { host, trustDomain } = client.mesh.snapshot;
  const { namespace, labels } = workload;
  if (name === "node.id")
    return `sidecar~${host.addresses[0]}~${workload.name}.${namespace}~${namespace}.mesh`;
  if (name === "node.cluster") return `${labels["app"] ?? workload.name}.${namespace}`;
  if (name !== "node.metadata") return undefined;
  return {
    NAME: workload.name,
    NAMESPACE: namespace,
    WORKLOAD_NAME: client.party.workload,
    SERVICE_ACCOUNT: workload.serviceAccount,
    NODE_NAME: host.name,
    INSTANCE_IPS: host.addresses.join(),
    MESH_ID: trustDomain, // Istio's default
    CLUSTER_ID,
    LABELS: labels,
  };
}
