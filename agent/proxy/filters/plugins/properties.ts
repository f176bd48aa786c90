// The attributes that plug-ins can read, by Envoy's names and Istio's node metadata.
// https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/advanced/attributes
import { toByteString } from "#agent/base/bytes.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { Pipeline } from "#agent/plugin/http/pipeline.ts";
import type { PropertyValue } from "#agent/plugin/plugin.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { certificatePart } from "#agent/proxy/http/request/certificate-parts.ts";
import type { FilteredExchange } from "#agent/proxy/http/stream-filter.ts";
import type { PluginRequest } from "./plugin-chain.ts";

export interface RequestFacts {
  /** Only the members that describe its connection are valid. */
  readonly request: PluginRequest;
  readonly from: Stream | undefined;
  readonly pipeline: Pipeline;
  readonly exchange: FilteredExchange | undefined;
  readonly startMs: number;
  readonly minorVersion: number;
}

type Messages = Pick<RequestFacts, "pipeline">;
type Reader = (facts: RequestFacts, proxy: ProxyContext) => PropertyValue | undefined;

const header = (name: string) => (facts: Messages) =>
  facts.pipeline.request.headers?.values(name)[0];
const responseHeader = ({ pipeline }: Messages, name: string) =>
  pipeline.response.trailers?.values(name)[0] ?? pipeline.response.headers?.values(name)[0];
const path = header(":path");
const numberOf = (text: string | undefined) =>
  /^\d+$/.test(text ?? "") ? Number(text) : undefined;
const inboundOf = ({ request }: RequestFacts) =>
  "inbound" in request ? request.inbound : undefined;
const destinationOf = ({ request }: RequestFacts) =>
  "inbound" in request ? request.inbound.reached : request.original;
/** An outbound request's connection is local, and has no TLS. */
const peerOf = (facts: RequestFacts) => inboundOf(facts) && facts.request.caller.identity;
const socketAddress = (address: string, port: number): string =>
  address.includes(":") ? `[${address}]:${port}` : `${address}:${port}`;
const ofCertificate = (facts: RequestFacts, key: Parameters<typeof certificatePart>[1]) =>
  toByteString(certificatePart(inboundOf(facts)?.certificate, key)) || undefined;

const OF_MESSAGES: Readonly<Record<string, (facts: Messages) => PropertyValue | undefined>> = {
  "request.path": path,
  "request.url_path": (facts) => path(facts)?.split("?", 1)[0],
  "request.query": (facts) => path(facts)?.replace(/^[^?]*\??/, ""),
  "request.host": header(":authority"),
  "request.scheme": header(":scheme"),
  "request.method": header(":method"),
  "request.referer": header("referer"),
  "request.useragent": header("user-agent"),
  "request.id": header("x-request-id"),
  "request.size": (facts) => numberOf(header("content-length")(facts)) ?? 0,
  "response.code": (facts) => numberOf(responseHeader(facts, ":status")),
  "response.grpc_status": (facts) => numberOf(responseHeader(facts, "grpc-status")),
};

/** The attributes that need no connection, for `meshctl resource plugin test`. */
export const messageProperty = (name: string, pipeline: Pipeline) =>
  Object.hasOwn(OF_MESSAGES, name) ? OF_MESSAGES[name]?.({ pipeline }) : undefined;

const OF_REQUEST: ReadonlyMap<string, Reader> = new Map(
  Object.entries<Reader>({
    ...OF_MESSAGES,
    "request.protocol": ({ from, minorVersion }) => from?.wireProtocol ?? `HTTP/1.${minorVersion}`,
    "request.time": ({ startMs }, { context, deps }) =>
      deps.clock.wallMs() - (context.nowMs() - startMs),
    "request.duration": ({ startMs }, { context }) => context.nowMs() - startMs,
    "response.code_details": ({ pipeline, exchange }) =>
      pipeline.response.headers && exchange?.details,
    "response.total_size": ({ exchange }) => exchange?.responseBytes,
    "source.address": ({ from }) => from && socketAddress(from.peerAddress, from.peerPort),
    "source.port": ({ from }) => from?.peerPort,
    "destination.address": (facts) =>
      socketAddress(destinationOf(facts).address, destinationOf(facts).port),
    "destination.port": (facts) => destinationOf(facts).port,
    "connection.mtls": (facts) => (peerOf(facts) ?? inboundOf(facts)?.certificate) !== undefined,
    "connection.requested_server_name": (facts) => inboundOf(facts)?.serverName ?? "",
    "connection.tls_version": ({ from, request }) => (from?.tls ?? request.caller.tls)?.version,
    "connection.uri_san_peer_certificate": (facts) => peerOf(facts) ?? ofCertificate(facts, "URI"),
    "connection.uri_san_local_certificate": (facts) =>
      peerOf(facts) && inboundOf(facts)?.workload.identity,
    "connection.dns_san_peer_certificate": (facts) => ofCertificate(facts, "DNS"),
    "connection.subject_peer_certificate": (facts) => ofCertificate(facts, "Subject"),
    "connection.sha256_peer_certificate_digest": (facts) => ofCertificate(facts, "Hash"),
    "upstream.address": ({ exchange }) => exchange?.target?.endpoint.id,
    "xds.cluster_name": ({ exchange }) => exchange?.clusterName,
    "xds.route_name": ({ exchange }) => exchange?.plan && toByteString(exchange.plan.name),
    // Envoy's TrafficDirection. Istio's gateways are outbound.
    "xds.listener_direction": (facts) =>
      inboundOf(facts) && !inboundOf(facts)?.isGatewayPort ? 1 : 2,
  }),
);

export const requestProperty = (name: string, facts: RequestFacts, proxy: ProxyContext) =>
  OF_REQUEST.get(name)?.(facts, proxy);

export const requestProperties = (facts: RequestFacts, proxy: ProxyContext) =>
  new Map(OF_REQUEST.entries().map(([name, read]) => [name, read(facts, proxy)]));

const METADATA = /^(?:xds\.)?node\.metadata\.(?:LABELS\.(.+)|(\w+))$/;

export function workloadProperty(
  name: string,
  client: ClientView | undefined,
): PropertyValue | undefined {
  const workload = client?.mesh.snapshot.workloads[client.workload ?? -1];
  if (client === undefined || workload === undefined) return undefined;
  const [, label, key = ""] = METADATA.exec(name) ?? [];
  const values: Readonly<Record<string, string>> =
    label === undefined
      ? {
          NAME: workload.name,
          NAMESPACE: workload.namespace,
          WORKLOAD_NAME: client.party.workload,
          SERVICE_ACCOUNT: workload.serviceAccount,
          NODE_NAME: client.mesh.snapshot.host.name,
        }
      : workload.labels;
  return Object.hasOwn(values, label ?? key) ? values[label ?? key] : undefined;
}
