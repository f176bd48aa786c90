// Compiles CEL filters for the access log, and defines which headers logs may read. Data threads
// load this file, so it imports no schema. Attribute names are Envoy's:
// https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/advanced/attributes
import { type CelEnvironment, compileCel } from "../../base/format/cel.ts";
import {
  directionOf,
  type LoggedCall,
  ownWorkloadOf,
  withoutQuery,
} from "../../base/format/logged-call.ts";
import { err, ok, type Result } from "../../base/result.ts";
import { parseDuration } from "../schema/duration.ts";

export type CallFilter = (call: LoggedCall) => boolean;

/** An error is phrased to follow the name of the field that holds the expression. */
export const compileCallFilter = (expression: string): Result<CallFilter, string> =>
  compileCel(expression, VOCABULARY);

const CREDENTIALS = ["authorization", "proxy-authorization", "cookie", "set-cookie"];
const HEADER_NAME = /^:?[!#$&'*+\-.^_`|~0-9a-z]{1,256}$/;

type HeaderReader = (call: LoggedCall) => string | undefined;

const field =
  (name: string): HeaderReader =>
  ({ record }) =>
    record[name]?.toString();

/**
 * These are read from the access record, which has them without tokens, or with the value that this
 * agent generated.
 */
const REQUEST_FIELDS = new Map<string, HeaderReader>([
  [":method", field("method")],
  [":path", field("path")],
  [":authority", field("authority")],
  ["host", field("authority")],
  ["x-request-id", field("request_id")],
  // The record already has the original path. A client must not be able to override it with this
  // header.
  ["x-envoy-original-path", () => undefined],
]);
const RESPONSE_FIELDS = new Map<string, HeaderReader>([
  [":status", ({ status }) => status?.toString()],
  ["x-envoy-upstream-service-time", ({ responseMs }) => responseMs?.toFixed()],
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
  if (CREDENTIALS.includes(name)) return err(`logs cannot read ${name}, which holds credentials`);
  const own = (of === "request" ? REQUEST_FIELDS : RESPONSE_FIELDS).get(name);
  return ok(own ?? ((call) => call.header(of, name)));
}

/** In the order of their bits in Envoy's CoreResponseFlag. */
const FLAGS =
  "LH UH UT LR UR UF UC UO NR DI FI RL UAEX RLSE DC URX SI IH DPE UMSDR RFCF NFCF DT UPE NC OM DF".split(
    " ",
  );
const OTHER_FLAG = 2 ** 30;
const flagBits = (flags: string): number =>
  flags === "-"
    ? 0
    : flags
        .split(",")
        .reduce(
          (bits, flag) => bits | (FLAGS.includes(flag) ? 1 << FLAGS.indexOf(flag) : OTHER_FLAG),
          0,
        );

const text = (read: HeaderReader) => ({ type: "string", read }) as const;
const int = (read: (call: LoggedCall) => number | string | undefined) =>
  ({
    type: "int",
    read: (call: LoggedCall) => {
      const value = read(call);
      return value === undefined || value === "" ? undefined : Number(value);
    },
  }) as const;
const identity = field("downstream_peer_identity");

const VOCABULARY: CelEnvironment<LoggedCall> = {
  parseDuration,
  maps: new Map([
    ["request.headers", (name) => headerReader("request", name)],
    ["response.headers", (name) => headerReader("response", name)],
  ]),
  attributes: new Map(
    Object.entries({
      "response.code": int(({ status }) => status),
      "response.code_details": text(field("response_code_details")),
      "response.flags": int(({ flags }) => flagBits(flags)),
      "response.grpc_status": int(field("grpc_status")),
      "response.total_size": int(field("bytes_sent")),
      "request.duration": { type: "duration", read: (call: LoggedCall) => call.durationMs },
      "request.method": text(field("method")),
      "request.path": text(field("path")),
      "request.url_path": text((call) => withoutQuery(field("path")(call))),
      "request.host": text(field("authority")),
      "request.protocol": text(field("protocol")),
      "request.id": text(field("request_id")),
      "request.useragent": text((call) => call.header("request", "user-agent")),
      "request.total_size": int(field("bytes_received")),
      "connection.mtls": {
        type: "bool",
        read: (call: LoggedCall) => call.traffic.security === "mutual_tls",
      },
      "connection.uri_san_peer_certificate": text(identity),
      "connection.requested_server_name": text(field("requested_server_name")),
      "source.principal": text((call) => identity(call)?.replace("spiffe://", "")),
      "source.namespace": text((call) => /\/ns\/([^/]+)\//.exec(identity(call) ?? "")?.[1]),
      "source.address": text(field("downstream_remote_address")),
      "destination.address": text(field("downstream_local_address")),
      "upstream.address": text(field("upstream_host")),
      "xds.cluster_name": text(field("upstream_cluster")),
      "xds.route_name": text(field("route_name")),
      "ironmesh.failed": { type: "bool", read: (call: LoggedCall) => call.isFailed },
      "ironmesh.direction": text(directionOf),
      "ironmesh.workload": text(ownWorkloadOf),
      "ironmesh.service": text(({ traffic }) => traffic.service.host),
    } as const),
  ),
};
