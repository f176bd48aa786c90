// Defines the attributes of a call that expressions read, and the headers that telemetry may read.
// Data threads load this file, so it imports no schema. Attribute names are Envoy's:
// https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/advanced/attributes

import { err, ok, type Result } from "#agent/base/result.ts";
import { portIn } from "#agent/contracts/logs/field-format.ts";
import {
  calledIdentityOf,
  directionOf,
  type FieldText,
  type LoggedCall,
  ownWorkloadOf,
  withoutQuery,
} from "#agent/contracts/logs/logged-call.ts";
import { flagBits } from "#agent/contracts/logs/response-flags.ts";
import { isPartnerNamespace } from "#agent/contracts/mesh/partner-namespace.ts";

/** Undefined if the call does not have the attribute. A duration is in milliseconds. */
export type AttributeValue = boolean | number | string | undefined;

export interface Attribute {
  readonly type: "bool" | "int" | "string" | "duration";
  read(call: LoggedCall): AttributeValue;
}

/** `path`: the names in `a.b` or `a.b['c']`. Undefined if there is no such attribute. */
export function attributeAt(path: readonly string[]): Result<Attribute, string> | undefined {
  const [of, , header = ""] = path;
  if (isHeaderMap(path.slice(0, -1))) {
    const read = headerReader(of as "request" | "response", header);
    return read.ok ? ok(text(read.value)) : read;
  }
  const found = ATTRIBUTES.get(path.join("."));
  return found && ok(found);
}

export const isHeaderMap = (path: readonly string[]): boolean =>
  path.length === 2 && HEADER_MAPS.includes(path.join("."));

const HEADER_MAPS = ["request.headers", "response.headers"];
const CREDENTIALS = ["authorization", "proxy-authorization", "cookie", "set-cookie"];
const HEADER_NAME = /^:?[!#$&'*+\-.^_`|~0-9a-z]{1,256}$/;

type HeaderReader = (call: LoggedCall) => FieldText | undefined;

const field =
  (name: string) =>
  ({ record }: LoggedCall): string | undefined =>
    record[name]?.toString();

/** For a field that is never a number. It is not decoded. */
const textField =
  (name: string): HeaderReader =>
  ({ record }) =>
    record[name] as FieldText | undefined;

/**
 * These are read from the access record, which has them without tokens, or with the value that this
 * agent generated.
 */
const REQUEST_FIELDS = new Map<string, HeaderReader>([
  [":method", textField("method")],
  [":path", textField("path")],
  [":authority", textField("authority")],
  ["host", textField("authority")],
  ["x-request-id", textField("request_id")],
  // The record already has the original path. A client must not be able to override it with this
  // header.
  ["x-envoy-original-path", () => undefined],
]);
const RESPONSE_FIELDS = new Map<string, HeaderReader>([
  [":status", ({ status }) => status?.toString()],
  [
    "x-envoy-upstream-service-time",
    ({ responseMs }) => (responseMs === undefined ? undefined : `${Math.round(responseMs)}`),
  ],
  ["grpc-status", (call) => field("grpc_status")(call) || undefined],
]);

/**
 * Returns a reader for a header. Fails for invalid names and credential headers, with a full
 * sentence as the error.
 */
export function headerReader(
  of: "request" | "response",
  written: string,
): Result<HeaderReader, string> {
  const name = written.toLowerCase();
  if (!HEADER_NAME.test(name)) return err(`${JSON.stringify(written)} is not a header name`);
  if (CREDENTIALS.includes(name))
    return err(`telemetry cannot read ${name}, which holds credentials`);
  const own = (of === "request" ? REQUEST_FIELDS : RESPONSE_FIELDS).get(name);
  return ok(own ?? ((call) => call.header(of, name)));
}

const text = (read: HeaderReader) =>
  ({ type: "string", read: (call: LoggedCall) => read(call)?.toString() }) as const;
const int = (read: (call: LoggedCall) => number | string | undefined) =>
  ({
    type: "int",
    read: (call: LoggedCall) => {
      const value = read(call);
      return value === undefined || value === "" || !Number.isSafeInteger(+value)
        ? undefined
        : +value;
    },
  }) as const;
const identity = field("downstream_peer_identity");

function sourceNamespace(call: LoggedCall): string | undefined {
  const { namespace } = call.traffic.source;
  if (isPartnerNamespace(namespace)) return namespace;
  return /\/ns\/([^/]+)\//.exec(identity(call) ?? "")?.[1];
}

const port = (name: string) => int((call) => portIn(field(name)(call) ?? "") || undefined);

/** Istio's metadata of the workload at the other end. Only the agent of one side has each. */
function peerAttributes(name: string, end: "source" | "destination"): Record<string, Attribute> {
  const read = (key: "workload" | "namespace" | "app" | "version") =>
    text(({ traffic }) =>
      traffic.reporter === end || traffic[end][key] === "unknown" ? undefined : traffic[end][key],
    );
  const keys = ["workload", "namespace", "app", "version"] as const;
  return Object.fromEntries(keys.map((key) => [`filter_state.${name}.${key}`, read(key)]));
}

const ATTRIBUTES = new Map(
  Object.entries<Attribute>({
    "response.code": int(({ status }) => status),
    "response.code_details": text(field("response_code_details")),
    "response.flags": int(({ flags }) => flagBits(flags)),
    "response.grpc_status": int(field("grpc_status")),
    "response.total_size": int((call) => call.responseBytes ?? field("bytes_sent")(call)),
    "request.duration": { type: "duration", read: (call: LoggedCall) => call.durationMs },
    "request.method": text(field("method")),
    "request.path": text(field("path")),
    "request.url_path": text((call) => withoutQuery(field("path")(call))),
    "request.query": text((call) => field("path")(call)?.replace(/^[^?]*\??/, "")),
    "request.host": text(field("authority")),
    "request.protocol": text(field("protocol")),
    "request.id": text(field("request_id")),
    "request.useragent": text((call) => call.header("request", "user-agent")),
    "request.referer": text((call) => call.header("request", "referer")),
    "request.total_size": int((call) => call.requestBytes ?? field("bytes_received")(call)),
    "connection.mtls": {
      type: "bool",
      read: (call: LoggedCall) => call.traffic.security === "mutual_tls",
    },
    "connection.uri_san_peer_certificate": text(identity),
    "connection.requested_server_name": text(field("requested_server_name")),
    "connection.tls_version": text(({ tls }) => tls?.version),
    "connection.termination_details": text(field("connection_termination_details")),
    "source.principal": text((call) => identity(call)?.replace("spiffe://", "")),
    "source.namespace": text(sourceNamespace),
    "source.address": text(field("downstream_remote_address")),
    "source.port": port("downstream_remote_address"),
    "destination.port": port("downstream_local_address"),
    "destination.address": text(field("downstream_local_address")),
    "upstream.address": text(field("upstream_host")),
    "upstream.port": port("upstream_host"),
    "upstream.uri_san_peer_certificate": text(calledIdentityOf),
    "upstream.transport_failure_reason": text(field("upstream_transport_failure_reason")),
    "upstream.request_attempt_count": int(({ attempts }) => attempts),
    ...peerAttributes("downstream_peer", "source"),
    ...peerAttributes("upstream_peer", "destination"),
    "xds.cluster_name": text(field("upstream_cluster")),
    "xds.route_name": text(field("route_name")),
    "ironmesh.failed": { type: "bool", read: (call: LoggedCall) => call.isFailed },
    "ironmesh.direction": text(directionOf),
    "ironmesh.workload": text(ownWorkloadOf),
    "ironmesh.service": text(({ traffic }) => traffic.service.host),
  }),
);

export const ATTRIBUTE_NAMES = [
  ...ATTRIBUTES.keys(),
  ...HEADER_MAPS.map((map) => `${map}['NAME']`),
].join(", ");
