// Types for the flight recorder and the list of denied calls (docs/design/telemetry.md). Agents
// keep their latest failed and denied calls in memory. A server reads them with the query `recall`.

import type { DecisionCause, DecisionRecord } from "#agent/api/messages/decision.ts";
import type { EdgeEnd, EdgeSample } from "#agent/api/messages/edge-report.ts";
import type { EdgeProtocol } from "./edges.ts";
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

/** A host whose calls are missing, and why. */
export interface HostGap {
  readonly host: string;
  readonly error: string;
}

/** Identical denials, aggregated over all hosts. */
export interface RefusalRow {
  /** The client's identity, as messages name it. */
  readonly client?: string | undefined;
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
