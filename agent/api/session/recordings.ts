// Types for the flight recorder and the list of denied calls (ADR 93). Agents keep their latest
// failed and denied calls in memory. A server reads them with a `watch` message that carries a
// RecordingQuery. Such a query starts no watch and does not count against the watch limit.
import type { DecisionCause, DecisionRecord } from "./decisions.ts";
import type { EdgeEnd, EdgeProtocol, EdgeSample } from "./edges.ts";
import type { PolicyChange } from "./explain.ts";

/** Maximum number of lines in one response. */
export const RECORDING_LINES_MAX = 100;
export const RECORDED_PATH_CHARS_MAX = 256;
/** Maximum length of each other string in a recorded call. */
export const RECORDED_CHARS_MAX = 128;

export interface RecordingQuery {
  /**
   * Selects the JSON type of each response line: FailedCall for `failures`, DecisionRecord for
   * `refusals`.
   */
  readonly kind: "failures" | "refusals";
  /** For `failures`: see edgeKeyOf(). */
  readonly edge: string;
  /** Older calls are left out. */
  readonly withinMs: number;
  readonly linesMax: number;
}

type Named = Pick<EdgeEnd, "workload" | "namespace">;

/**
 * The key of an edge at one host. `own` is the workload on that host. `caller` is a SPIFFE ID or
 * UNKNOWN.
 */
export const edgeKeyOf = (
  reporter: EdgeSample["reporter"],
  own: Named,
  caller: string,
  service: string,
): string => `${reporter} ${own.namespace}/${own.workload} ${caller} ${service}`;

/**
 * Strips path parameters after `;`, which may hold a session id. The path is then marked as not
 * recorded, so no suggested edit uses it.
 */
export function withoutParameters(record: DecisionRecord): DecisionRecord {
  const { request } = record;
  if (request?.path.includes(";") !== true) return record;
  const path = request.path.replace(/;.*/s, ";...");
  return {
    ...record,
    request: { ...request, path, notRecorded: [...request.notRecorded, ":path"] },
  };
}

/**
 * A request, connection or flow that failed or was denied. It holds no query, no body, and no
 * header except `x-request-id`.
 */
export interface FailedCall {
  /** Stable across this host's responses. */
  readonly id: string;
  /** Time from the call's end to this response, by the host's monotonic clock. */
  readonly agoMs: number;
  readonly protocol: EdgeProtocol;
  /**
   * Absent: not HTTP, an unparsable head, or a request that was too large to buffer for a retry.
   */
  readonly method?: string | undefined;
  readonly path?: string | undefined;
  /** 0: no HTTP, or no response. */
  readonly status: number;
  readonly grpcStatus?: string | undefined;
  /** Envoy's response flags, and its details. */
  readonly flags: string;
  readonly details?: string | undefined;
  readonly transportFailure?: string | undefined;
  readonly durationMs: number;
  readonly attempts?: number | undefined;
  readonly route?: string | undefined;
  /** `ADDRESS:PORT` of the last endpoint that was tried. */
  readonly endpoint?: string | undefined;
  readonly requestId?: string | undefined;
  /** Set only for a sampled request. */
  readonly traceId?: string | undefined;
  readonly decision?: DecisionRecord | undefined;
}

/** One period in which an edge was unhealthy. Times are Unix milliseconds on the server's clock. */
export interface RecordingSummary {
  readonly id: string;
  /** The id of the EdgeView. */
  readonly edge: string;
  readonly source: string;
  readonly destination: string;
  readonly protocol: EdgeProtocol;
  readonly startedAtMs: number;
  readonly lastRedAtMs: number;
  readonly isOngoing: boolean;
  /** The worst health during the period. */
  readonly health: "failing" | "degraded";
  readonly problem: string;
}

/** GET /dashboard/recordings, newest first. */
export interface RecordingsPage {
  readonly atMs: number;
  readonly recordings: readonly RecordingSummary[];
  /** The recording limit is reached with ongoing recordings, so some unhealthy edge has none. */
  readonly isFull: boolean;
  /** A sentence for each other config server whose data is missing. */
  readonly missing: readonly string[];
}

export interface FailedCallView extends Omit<FailedCall, "agoMs" | "decision"> {
  /** Human-readable meaning of the flags. */
  readonly meaning: string | undefined;
  readonly atMs: number;
  readonly host: string;
  readonly reporter: EdgeSample["reporter"];
  /** Absent: the request was not sampled, or the MeshConfig has no trace URL. */
  readonly traceUrl?: string | undefined;
  readonly decision?: { readonly id: string; readonly reason: string } | undefined;
}

/** A host whose calls are missing, and why. */
export interface HostGap {
  readonly host: string;
  readonly error: string;
}

/** GET /dashboard/recording?id=ID */
export interface RecordingPage extends RecordingSummary {
  readonly atMs: number;
  /** Newest first. */
  readonly calls: readonly FailedCallView[];
  /** With these roles the operator would see more calls. */
  readonly missingRoles: readonly string[];
  /** A sentence for each other config server whose data is missing. */
  readonly missing: readonly string[];
  readonly gaps: readonly HostGap[];
}

/** Identical denials, aggregated over all hosts. */
export interface RefusalRow {
  /** SPIFFE ID. Absent: the client was not authenticated. */
  readonly identity?: string | undefined;
  /** `NAMESPACE/NAME` */
  readonly workload?: string | undefined;
  readonly service?: string | undefined;
  readonly cause: DecisionCause;
  readonly reason: string;
  readonly times: number;
  readonly lastAtMs: number;
  /** The newest of these calls. Absent: the operator lacks `role`. */
  readonly call?: RefusedCall | undefined;
  readonly role: string;
}

export interface RefusedCall {
  readonly id: string;
  readonly host: string;
  readonly fromAddress: string;
  readonly toAddress: string;
  readonly port: number;
  /** Absent for an opaque connection. */
  readonly method?: string | undefined;
  readonly path?: string | undefined;
}

/** GET /dashboard/refusals: the denials of the last hour, newest first. */
export interface RefusalsPage {
  readonly atMs: number;
  readonly rows: readonly RefusalRow[];
  /** Some host has more denials than were requested, or the rows were truncated. */
  readonly isCut: boolean;
  readonly hosts: number;
  readonly hostsResponded: number;
  /** A sentence for each other config server whose data is missing. */
  readonly missing: readonly string[];
  /** Only the first few gaps. */
  readonly gaps: readonly HostGap[];
}

/** GET /dashboard/refusal?id=ID: one denial, re-evaluated under the current policies. */
export interface RefusalPage extends Omit<RefusalRow, "call" | "role"> {
  readonly atMs: number;
  readonly call: RefusedCall;
  /** Absent: no policy decided, or the workload is gone. */
  readonly now?: { readonly isAdmitted: boolean; readonly reason: string } | undefined;
  /** Edits that together would allow the call. `yaml` is the text to paste. */
  readonly edits: readonly (Omit<PolicyChange, "value"> & { readonly yaml: string })[];
  readonly notes: readonly string[];
}
