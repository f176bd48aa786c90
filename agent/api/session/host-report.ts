// An agent's report about itself. The server asks for it only while an operator has a view of hosts or certificates open (record 92).

/** In an agent's hello: the agent answers `report` messages. */
export const SPEAKS_REPORTS = "reports";
export const REPORT_TEXT_CHARS_MAX = 400;
export const REPORT_PROBLEMS_MAX = 8;
/** The host's own certificate, and one for each workload. */
export const REPORT_CERTIFICATES_MAX = 100;

/** The server cannot verify any of it. */
export interface HostReport {
  readonly uptimeSeconds: number;
  /** Of the host, over one minute. */
  readonly loadAverage: number;
  readonly cores: number;
  /** Of the agent. */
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

/** Answers a server's `report` message with the same `turn`. */
export interface ReportReply {
  readonly type: "report";
  readonly turn: number;
  readonly answer?: HostReport | undefined;
  readonly error?: string | undefined;
}
