// The record of a finished request, connection or flow, for the access log and `meshctl tap`.
import type { TlsParameters } from "#agent/base/net/tls-settings.ts";

/** Text that is still in bytes[start..end), as readText() decodes it. It is never empty. */
export interface ByteText {
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
  toString(): string;
}

export type FieldText = string | ByteText;
export type FieldValue = FieldText | number | undefined;

/** Uses the field names of Istio's JSON access log. */
export interface AccessRecord {
  readonly [field: string]: FieldValue;
}

interface CallEnd {
  readonly workload: string;
  readonly namespace: string;
  readonly app: string;
  readonly version: string;
  /** SPIFFE ID, or "unknown". */
  readonly principal: string;
}

/** The values that a request's filters have stored. A list, an object or a boolean reads as JSON text. */
export interface RequestMetadata {
  dynamic(namespace: string, keys: readonly string[]): FieldValue;
  filterState(key: string): FieldValue;
}

/** May be a view of reused memory: read it immediately and do not store it. */
export interface LoggedCall {
  readonly traffic: {
    readonly reporter: "source" | "destination";
    readonly source: CallEnd;
    readonly destination: CallEnd;
    readonly service: { readonly host: string };
    readonly security: string;
  };
  /** Undefined if the traffic is not HTTP, or the client got no response. */
  readonly status: number | undefined;
  /** Envoy's response flags; "-": none. */
  readonly flags: string;
  readonly durationMs: number;
  /** True for an error status, a response flag, a denial or a failed gRPC call. */
  readonly isFailed: boolean;
  /** Filled on first use, which costs more than all other fields. */
  readonly record: AccessRecord;
  /** Time from the start until the upstream's response head. */
  readonly responseMs?: number | undefined;
  /** Time from the start until the last byte of the request. */
  readonly requestMs?: number | undefined;
  /** Time from the start until the last attempt got its connection. */
  readonly sentMs?: number | undefined;
  /** The last attempt's wait for that connection. */
  readonly poolReadyMs?: number | undefined;
  /** Set if the agent terminates the client's TLS, or that of its agent. */
  readonly tls?: TlsParameters | undefined;
  readonly grpcStatus?: string | undefined;
  /** The sizes of HTTP messages with their heads. The record counts only the bodies, as in Envoy. */
  readonly requestBytes?: number;
  readonly responseBytes?: number;
  readonly attempts?: number | undefined;
  /** Set if a format of the workload reads it. */
  readonly metadata?: RequestMetadata | undefined;
  /** The certificate of a gateway's HTTP client, as an element of x-forwarded-client-cert. */
  readonly certificate?: string | undefined;
  /** As received. `name` is in lower case. The result is valid until the next call. */
  header(of: "request" | "response", name: string): FieldText | undefined;
}

export const directionOf = ({ traffic }: LoggedCall): "inbound" | "outbound" =>
  traffic.reporter === "destination" ? "inbound" : "outbound";

const workloadNames = new WeakMap<LoggedCall["traffic"], string>();

/**
 * `NAMESPACE/NAME` of the workload on this host, or `unknown/unknown` for a process outside any
 * workload.
 */
export function ownWorkloadOf({ traffic }: Pick<LoggedCall, "traffic">): string {
  const known = workloadNames.get(traffic);
  if (known !== undefined) return known;
  const own = traffic.reporter === "destination" ? traffic.destination : traffic.source;
  const name = `${own.namespace}/${own.workload}`;
  workloadNames.set(traffic, name);
  return name;
}

/**
 * The SPIFFE ID of the destination workload. Undefined if it is not in the mesh, or no endpoint was
 * chosen.
 */
export const calledIdentityOf = ({ traffic }: LoggedCall): string | undefined =>
  traffic.destination.principal === "unknown" ? undefined : traffic.destination.principal;

/**
 * Builds a LoggedCall from a record alone: a connection, a flow, or a request whose headers are
 * gone.
 */
export const recordedCall = (
  traffic: LoggedCall["traffic"],
  isFailed: boolean,
  record: AccessRecord,
  tls?: TlsParameters,
): LoggedCall => ({
  tls,
  traffic,
  isFailed,
  record,
  status: Number(record["response_code"]) || undefined,
  flags: String(record["response_flags"]),
  durationMs: Number(record["duration"]),
  header: () => undefined,
});

/**
 * A line of this size is written to a pipe atomically (PIPE_BUF), and neither journald nor rsyslog
 * splits it. A split would let a client forge a log line.
 */
export const LINE_BYTES_MAX = 4_000;

export const withoutQuery = (target: string | undefined): string | undefined =>
  target?.includes("?") ? target.slice(0, target.indexOf("?")) : target;

export const truncate = (value: string, charsMax: number): string =>
  value.length > charsMax ? `${value.slice(0, charsMax)}...` : value;
