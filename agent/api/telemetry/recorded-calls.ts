// An agent's record of distinct calls, which the config server replays to predict the effect of a
// change (ADR 129). It holds no query, no body, and no header value except the host.

/** In the hello of an agent that replies to `calls`. */
export const CALLS_FEATURE = "calls";
/** Limits of one data thread, and of an agent's reply. */
export const CALL_GROUPS_MAX = 1_024;
export const RECORDED_REQUESTS_MAX = 4_096;
/** A call leaves the record this long after it was last seen. */
export const CALL_RETENTION_MS = 86_400_000;

/** Other values are not recorded. None has a character that a policy or a terminal interprets. */
export const RECORDED_METHOD = /^[A-Z-]{1,20}$/;
export const RECORDED_NAME = /^[\w.:[\]-]{0,253}$/;
export const RECORDED_IDENTITY = /^spiffe:\/\/[\w./-]{1,512}$/;

export interface CallRecord {
  readonly groups: readonly CallGroup[];
  /** Calls that fitted into no group. */
  readonly dropped: number;
  /** The period that the record covers. */
  readonly overMs: number;
}

/** The attributes that all calls of a connection share. */
export interface ConnectionAttributes {
  readonly side: "inbound" | "outbound" | "gateway";
  readonly protocol: "http" | "tcp" | "udp";
  /** `NAMESPACE/NAME` of the local workload. Empty for a process of no workload. */
  readonly workload: string;
  /** The client's SPIFFE ID. Absent for plaintext. */
  readonly caller?: string | undefined;
  /** The local workload's port, or the dialled port of an outbound call. */
  readonly port: number;
  /** Canonical host. Absent: no service is known. */
  readonly service?: string | undefined;
  /** The client's agent named `service`, so policies for the port's other services do not apply. */
  readonly isServiceNamed?: boolean | undefined;
  /** The client's and the dialled address. Absent: not recorded. */
  readonly source?: string | undefined;
  readonly destination?: string | undefined;
  /** The agent read a ClientHello of the client itself. */
  readonly isTls: boolean;
  /** Its SNI. Empty: there was none. Absent: not recorded. */
  readonly serverName?: string | undefined;
}

export interface CallGroup {
  readonly connection: ConnectionAttributes;
  readonly calls: readonly RecordedCall[];
}

/** An absent attribute is not recorded, and may have had any value. */
export interface RequestAttributes {
  readonly method?: string | undefined;
  /** A template; see agent/policy/match/path-template.ts. Absent: it began with a slash. */
  readonly path?: string | undefined;
  readonly authority?: string | undefined;
  readonly scheme?: "http" | "https" | undefined;
  readonly hasQuery?: boolean | undefined;
  /** Head.nameBits, a Bloom filter of the header names. It can only prove that a header was absent. */
  readonly nameBits?: number | undefined;
}

export interface RecordedCall {
  /** Absent for connections and UDP flows, and for the requests beyond a client's limit. */
  readonly request?: RequestAttributes | undefined;
  readonly count: number;
  /** Over the last 10 to 20 s of calls, and the time since. */
  readonly perSecond: number;
  readonly idleMs: number;
}

/** The reply to a server's `calls` message. The server validates `result`, a CallRecord, on use. */
export interface CallsReply {
  readonly type: "calls";
  readonly requestId: number;
  readonly result?: unknown;
}
