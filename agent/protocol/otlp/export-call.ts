// Encodes an OTLP export request as HTTP/1.1 and interprets its response. The data plane converts
// it to HTTP/2 if the port requires that. https://opentelemetry.io/docs/specs/otlp/
import { retryAfterMs } from "#agent/base/backoff.ts";
import { bytesOf, concat } from "#agent/base/bytes.ts";
import { EDIT_HEADROOM } from "#agent/base/net/net.ts";
import { type Reply, readReply } from "#agent/protocol/ext-authz/reply.ts";
import { grpcStatusOfHttp } from "#agent/protocol/grpc.ts";
import type { ResponseHead } from "#agent/protocol/http1/head.ts";
import { ProtobufReader } from "#agent/protocol/protobuf/reader.ts";
import { otlpJson, type Signal } from "./otlp-json.ts";

export interface ExportTarget {
  readonly host: string;
  readonly form: "grpc" | "protobuf" | "json";
  readonly path?: string | undefined;
  readonly headers: readonly (readonly [name: string, value: string])[];
  readonly timeoutMs: number;
}

export type ExportOutcome =
  /**
   * `rejected` is the number of items that the collector rejected in a partial success. They must
   * not be sent again.
   */
  | { readonly is: "accepted"; readonly rejected: number }
  /** `afterMs` comes from Retry-After, or is 0. */
  | { readonly is: "retry"; readonly reason: string; readonly afterMs: number }
  | { readonly is: "refused"; readonly reason: string };

const SERVICES = {
  traces: "trace.v1.TraceService",
  metrics: "metrics.v1.MetricsService",
  logs: "logs.v1.LogsService",
} as const;
const TYPES = {
  grpc: "application/grpc",
  protobuf: "application/x-protobuf",
  json: "application/json",
} as const;
/**
 * An unsampled traceparent. Otherwise the collector's own agent would create a span for each
 * export, which would cause another export.
 */
const UNSAMPLED = "00-00000000000000000000000000000001-0000000000000001-00";
const PREFIX_BYTES = 5;

const RETRIED_STATUSES = [429, 502, 503, 504];
/** CANCELLED, DEADLINE_EXCEEDED, ABORTED, OUT_OF_RANGE, UNAVAILABLE, DATA_LOSS. */
const RETRIED_GRPC_STATUSES = ["1", "4", "10", "11", "14", "15"];

/**
 * `message` holds the parts of an Export*ServiceRequest. The result ends with EDIT_HEADROOM spare
 * bytes.
 */
export function writeExportCall(
  to: ExportTarget,
  signal: Signal,
  message: readonly Uint8Array[],
): Uint8Array {
  const isGrpc = to.form === "grpc";
  const prefix = new Uint8Array(isGrpc ? PREFIX_BYTES : 0);
  const body = to.form === "json" ? [bytesOf(otlpJson(signal, concat(message)))] : message;
  const bodyBytes = body.reduce((sum, part) => sum + part.length, 0);
  if (isGrpc) new DataView(prefix.buffer).setUint32(1, bodyBytes);
  const path = isGrpc ? `/opentelemetry.proto.collector.${SERVICES[signal]}/Export` : to.path;
  const hasAgent = to.headers.some(([name]) => name === "user-agent");
  const lines = [
    `POST ${path ?? `/v1/${signal}`} HTTP/1.1`,
    `host: ${to.host}`,
    `content-type: ${TYPES[to.form]}`,
    `content-length: ${prefix.length + bodyBytes}`,
    `traceparent: ${UNSAMPLED}`,
    ...(hasAgent ? [] : ["user-agent: ironmesh-otlp"]),
    ...to.headers.map(([name, value]) => `${name}: ${value}`),
    ...(isGrpc ? ["te: trailers", `grpc-timeout: ${Math.min(to.timeoutMs, 99_999_999)}m`] : []),
    `connection: ${isGrpc ? "te, close" : "close"}`,
  ];
  return concat([
    bytesOf(`${lines.join("\r\n")}\r\n\r\n`),
    prefix,
    ...body,
    new Uint8Array(EDIT_HEADROOM),
  ]);
}

/**
 * `bytes` is everything received until the request ended. `head` is overwritten. Reasons never
 * contain text from the peer.
 */
export function readExportOutcome(
  form: ExportTarget["form"],
  head: ResponseHead,
  bytes: Uint8Array,
  wallMs: number,
): ExportOutcome {
  const reply = readReply(head, bytes, false);
  if (!reply.ok) return { is: "retry", reason: "no readable response", afterMs: 0 };
  if (form === "grpc") return grpcOutcome(reply.value);
  const { status } = head;
  const { content } = reply.value;
  if (status >= 200 && status < 300)
    return { is: "accepted", rejected: (form === "json" ? rejectedInJson : rejectedIn)(content) };
  const reason = `HTTP status ${status}`;
  if (!RETRIED_STATUSES.includes(status)) return { is: "refused", reason };
  return { is: "retry", reason, afterMs: retryAfterMs(head.joined("retry-after"), wallMs) };
}

function grpcOutcome({ head, content, grpcStatus }: Reply): ExportOutcome {
  const status = head.status === 200 ? grpcStatus : grpcStatusOfHttp(head.status);
  if (status === undefined) return { is: "retry", reason: "no gRPC status", afterMs: 0 };
  if (status === "0")
    return { is: "accepted", rejected: rejectedIn(content.subarray(PREFIX_BYTES)) };
  const reason = `gRPC status ${Number(status)}`;
  return RETRIED_GRPC_STATUSES.includes(status)
    ? { is: "retry", reason, afterMs: 0 }
    : { is: "refused", reason };
}

/** Field 1 of `partial_success`, which is field 1 in the responses of all signals. */
export function rejectedIn(response: Uint8Array): number {
  const reader = new ProtobufReader(response);
  while (reader.next()) {
    if (reader.field !== 1) continue;
    const partial = reader.message();
    while (partial.next()) if (partial.field === 1) return partial.number;
  }
  return 0;
}

function rejectedInJson(response: Uint8Array): number {
  const text = new TextDecoder().decode(response);
  return Number(/"rejected(?:Spans|DataPoints|LogRecords)"\s*:\s*"?(\d+)/.exec(text)?.[1] ?? 0);
}
