// The record of a finished request, connection or flow, for the access log and `meshctl tap`. Also
// formats it as a line of bounded length.
import { escapeJsonForTerminal } from "#agent/base/log.ts";
import type { TlsParameters } from "#agent/base/net/tls-settings.ts";

/** Uses the field names of Istio's JSON access log. */
export interface AccessRecord {
  readonly [field: string]: string | number | undefined;
}

interface CallEnd {
  readonly workload: string;
  readonly namespace: string;
  readonly app: string;
  readonly version: string;
  /** SPIFFE ID, or "unknown". */
  readonly principal: string;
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
  /** Built on first use, which costs more than all other fields. */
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
  readonly attempts?: number | undefined;
  /** As received. `name` is in lower case. */
  header(of: "request" | "response", name: string): string | undefined;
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
const VALUE_CHARS_MAX = 2_048;

export const withoutQuery = (target: string | undefined): string | undefined =>
  target?.split("?", 1)[0];

export const truncate = (value: string, charsMax: number): string =>
  value.length > charsMax ? `${value.slice(0, charsMax)}...` : value;

/** Shortens the longest values until the line fits, so JSON stays valid and status and identities survive. */
export function boundedLine(render: (valueCharsMax: number) => string): string {
  for (let charsMax = VALUE_CHARS_MAX; ; charsMax >>= 1) {
    const line = render(charsMax);
    const isShort = line.length * 3 <= LINE_BYTES_MAX || Buffer.byteLength(line) <= LINE_BYTES_MAX;
    if (isShort || charsMax === 0) return line;
  }
}

/** One JSON object, without a line feed. */
export function jsonLine(record: AccessRecord): string {
  const whole = escapeJsonForTerminal(JSON.stringify(record));
  if (whole.length * 3 <= LINE_BYTES_MAX) return whole;
  return boundedLine((charsMax) =>
    escapeJsonForTerminal(
      JSON.stringify(record, (_, value) =>
        typeof value === "string" ? truncate(value, charsMax) : value,
      ),
    ),
  );
}

/** The default JSON line: the record, and the workload and direction that it belongs to. */
export const callLine = (call: LoggedCall): string =>
  jsonLine({
    ...call.record,
    upstream_peer_identity: calledIdentityOf(call),
    direction: directionOf(call),
    workload: ownWorkloadOf(call),
    service: call.traffic.service.host,
  });
