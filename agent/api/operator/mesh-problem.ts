// An entry of the mesh's list of problems, for `meshctl status`, the dashboard and the alerts.

export interface MeshProblem {
  /** `error`: traffic fails, or the mesh cannot apply its configuration. */
  readonly severity: "error" | "warning";
  /** A stable id of the cause, for programs. */
  readonly code: string;
  /** For a problem of traffic: why an agent has failed or refused the calls. Absent: none has. */
  readonly reason?: string | undefined;
  /** Names the service, workload, resource, host or server at fault. It stays the same while the cause lasts. */
  readonly place: string;
  readonly message: string;
  /** The action that the operator should take. */
  readonly hint: string;
  /** When it began, in Unix milliseconds, within about 5 s. Absent: unknown. */
  readonly sinceMs?: number | undefined;
  /** The last related change before it, such as `DestinationRule default/shop was changed`. */
  readonly change?: string | undefined;
  /** The edge of the graph that `message` describes. */
  readonly edge?: ProblemEdge | undefined;
  /** The other edges that suffer from this cause, the nearest first. At most AFFECTED_MAX. */
  readonly affected?: readonly AffectedEdge[] | undefined;
  /** The number of further ones. Absent: none. */
  readonly affectedOmitted?: number | undefined;
  /**
   * For `traffic_path_failing`: the method and path of most recorded failures, with `*` for ids. Only
   * GET /v1/status has it, and only for a role that may tap these requests.
   */
  readonly path?: string | undefined;
  /** Set while it is silenced. It then raises no alert, and does not change the exit code. */
  readonly silence?: Silence | undefined;
}

export const AFFECTED_MAX = 20;

/** The ids of an EdgeView and of its nodes. */
export interface ProblemEdge {
  readonly id: string;
  readonly source: string;
  readonly destination: string;
}

export interface AffectedEdge extends ProblemEdge {
  /** `CLIENT → SERVER (PROTOCOL)`. */
  readonly place: string;
  readonly message: string;
}

/** Mutes the problems of one place for a time, like a silence of Alertmanager. */
export interface Silence {
  readonly place: string;
  /** Absent: all codes. */
  readonly code?: string | undefined;
  readonly comment: string;
  readonly createdBy: string;
  /** Unix milliseconds. */
  readonly endsAtMs: number;
}

export const SILENCE_SECONDS_MAX = 30 * 86_400;

/** GET /v1/silences, and the response to a change: the silences that it stored or expired. */
export interface SilencesResponse {
  readonly silences: readonly Silence[];
}

/** A gap in the mesh's protection that an operator may intend. It raises no alert. */
export interface MeshNotice {
  /** `policy_unused`, `port_open`, `address_unverified` or `list_truncated`. */
  readonly code: string;
  readonly place: string;
  readonly message: string;
  readonly hint: string;
}
