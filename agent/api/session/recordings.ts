// The flight recorder and the list of refused calls (record 93). Agents keep their last failed calls and refusals in memory.
// A server reads them by a `watch` message that carries a Recall. A Recall starts nothing, and takes no place of a watch.
import type { DecisionCause, DecisionRecord } from "./decisions.ts";
import type { EdgeEnd, EdgeProtocol, EdgeSample } from "./edges.ts";
import type { PolicyChange } from "./explain.ts";

/** Lines of one answer. */
export const RECORDING_LINES_MAX = 100;
export const RECORDED_PATH_CHARS_MAX = 256;
/** Of each other text of a recorded call. */
export const RECORDED_CHARS_MAX = 128;

export interface RecordingQuery {
  /** `failures`: each line of the answer is the JSON of a FailedCall. `refusals`: of a DecisionRecord. */
  readonly kind: "failures" | "refusals";
  /** For `failures`: see edgeKeyOf(). */
  readonly edge: string;
  /** Older calls are left out. */
  readonly withinMs: number;
  readonly linesMax: number;
}

type Named = Pick<EdgeEnd, "workload" | "namespace">;

/** Names an edge at one host. `own`: the workload on that host. `caller`: a SPIFFE ID, or UNKNOWN. */
export const edgeKeyOf = (
  reporter: EdgeSample["reporter"],
  own: Named,
  caller: string,
  service: string,
): string => `${reporter} ${own.namespace}/${own.workload} ${caller} ${service}`;

/** Parameters after `;` in a path may hold a session id. Without them the path counts as not kept, so no edit names it. */
export function withoutParameters(record: DecisionRecord): DecisionRecord {
  const { request } = record;
  if (request?.path.includes(";") !== true) return record;
  const path = request.path.replace(/;.*/s, ";...");
  return { ...record, request: { ...request, path, notKept: [...request.notKept, ":path"] } };
}

/** A request, connection or flow that failed or was refused. It holds no query, no body, and no header except `x-request-id`. */
export interface FailedCall {
  /** The same in each answer of this host. */
  readonly id: string;
  /** From its end to the answer, by the host's monotonic clock. */
  readonly agoMs: number;
  readonly protocol: EdgeProtocol;
  /** Absent: no HTTP, an unreadable head, or a request that was too large to keep for a retry. */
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
  /** Of a sampled request. */
  readonly traceId?: string | undefined;
  readonly decision?: DecisionRecord | undefined;
}

/** One period in which an edge was red. Times are Unix milliseconds of the server. */
export interface RecordingSummary {
  readonly id: string;
  /** As EdgeView has it. */
  readonly edge: string;
  readonly source: string;
  readonly destination: string;
  readonly protocol: EdgeProtocol;
  readonly startedAtMs: number;
  readonly lastRedAtMs: number;
  readonly isOngoing: boolean;
  /** At its worst moment. */
  readonly health: "failing" | "degraded";
  readonly problem: string;
}

/** GET /dashboard/recordings, newest first. */
export interface RecordingsPage {
  readonly atMs: number;
  readonly recordings: readonly RecordingSummary[];
  /** All places hold ongoing recordings, so some red edge has none. */
  readonly isFull: boolean;
  /** A sentence for each other config server whose data is missing. */
  readonly missing: readonly string[];
}

export interface FailedCallView extends Omit<FailedCall, "agoMs" | "decision"> {
  /** The flags in words. */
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

/** Equal refusals of all hosts. */
export interface RefusalRow {
  /** SPIFFE ID. Absent: the caller proved none. */
  readonly identity?: string | undefined;
  /** `NAMESPACE/NAME` */
  readonly workload?: string | undefined;
  readonly service?: string | undefined;
  readonly cause: DecisionCause;
  readonly reason: string;
  readonly times: number;
  readonly lastAtMs: number;
  /** Of the newest one. Absent: the operator lacks `role`. */
  readonly call?: RefusedCall | undefined;
  readonly role: string;
}

export interface RefusedCall {
  readonly id: string;
  readonly host: string;
  readonly fromAddress: string;
  readonly toAddress: string;
  readonly port: number;
  /** Absent: a connection. */
  readonly method?: string | undefined;
  readonly path?: string | undefined;
}

/** GET /dashboard/refusals: those of the last hour, newest first. */
export interface RefusalsPage {
  readonly atMs: number;
  readonly rows: readonly RefusalRow[];
  /** Some host has more refusals than it was asked for, or the rows were cut. */
  readonly isCut: boolean;
  readonly hosts: number;
  readonly hostsAnswered: number;
  /** A sentence for each other config server whose data is missing. */
  readonly missing: readonly string[];
  /** The first few. */
  readonly gaps: readonly HostGap[];
}

/** GET /dashboard/refusal?id=ID: one refusal, judged by the policies that apply now. */
export interface RefusalPage extends Omit<RefusalRow, "call" | "role"> {
  readonly atMs: number;
  readonly call: RefusedCall;
  /** Absent: no policy decided, or the workload is gone. */
  readonly now?: { readonly isAdmitted: boolean; readonly reason: string } | undefined;
  /** All of them together admit the call. `yaml`: the text to paste. */
  readonly edits: readonly (Omit<PolicyChange, "value"> & { readonly yaml: string })[];
  readonly notes: readonly string[];
}
