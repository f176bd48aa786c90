// An agent's report about itself. The server requests it only while an operator has a view of hosts
// or certificates open (ADR 92).

export const REPORT_TEXT_CHARS_MAX = 400;
export const REPORT_PROBLEMS_MAX = 8;
/** The host's own certificate, and one for each workload. */
export const REPORT_CERTIFICATES_MAX = 100;

/** Self-reported data, which the server cannot verify. */
export interface HostReport {
  readonly uptimeSeconds: number;
  /** The host's one-minute load average. */
  readonly loadAverage: number;
  readonly cores: number;
  /** The agent's resident memory. */
  readonly residentBytes: number;
  readonly openConnections: number;
  readonly threads: number;
  /** `backend` is `none` if the agent was started without a redirect. */
  readonly redirect: {
    readonly backend: string;
    readonly mode: string;
    readonly isApplied: boolean;
  };
  /** As `meshctl status --agent` prints them. */
  readonly problems: readonly string[];
  /** The certificates in use. */
  readonly certificates: readonly { readonly identity: string; readonly notAfterMs: number }[];
}

/** The reply to a server's `report` message. It echoes that message's request id. */
export interface ReportReply {
  readonly type: "report";
  readonly requestId: number;
  readonly result?: HostReport | undefined;
  readonly error?: string | undefined;
}

/** A host has fewer workloads than this. */
export const TASK_PROBLEMS_MAX = 100;

/** The host's tasks that the redirect cannot match. It replaces the session's previous report. */
export interface TaskProblemsReport {
  readonly type: "tasks";
  /** `workload` is `NAMESPACE/NAME`. */
  readonly problems: readonly { readonly workload: string; readonly reason: string }[];
}
