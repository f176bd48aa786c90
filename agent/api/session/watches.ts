// `meshctl tap` and `meshctl logs` (record 90). The CLI starts a watch at one server, and then polls every server with its ticket.
// Each server asks the agents that it has sessions with. Only agents keep state, and only for WATCH_LEASE_MS after the last poll.
import type { AccessRecord } from "../../base/format/logged-call.ts";

export const SPEAKS_WATCHES = "watches";
/** An agent forgets a watch that is not read for this long. */
export const WATCH_LEASE_MS = 15_000;
/** At one agent. When all are taken, the operator that holds most gives way. */
export const WATCHES_MAX = 8;
/** Calls a second, of one watch at one host. */
export const WATCH_RATE_MAX = 500;
/** Logged calls that a data thread keeps for each workload and direction. */
export const TAIL_MAX = 100;
/** Of the lines in one answer of an agent. */
export const WATCH_CHARS_MAX = 524_288;
export const WATCH_FILTER_CHARS_MAX = 32_768;

/** `tap`: all calls, with few fields. `logs`: the calls that the access log writes, with all fields. */
export type WatchKind = "tap" | "logs";
/** `inbound`: calls that the target receives. `outbound`: calls that it makes. `callers`: calls to it, as the callers' agents see them. */
export type WatchSide = "inbound" | "outbound" | "callers";

/** POST /v1/watches. All filters must hold. */
export interface WatchRequest {
  readonly kind: WatchKind;
  /** A service or a workload. */
  readonly target: string;
  /** Random. A request with the same text continues the watch at the agents. */
  readonly nonce: string;
  /** Default: `inbound`; `outbound` for a workload without services; `callers` for a service without workloads. */
  readonly side?: WatchSide | undefined;
  /** Any of these: `503`, or a class such as `5xx`. */
  readonly statuses?: readonly string[] | undefined;
  readonly isFailed?: boolean | undefined;
  readonly minDurationMs?: number | undefined;
  /** A workload, a service, a SPIFFE ID, a host, or `plaintext`. */
  readonly from?: string | undefined;
  readonly method?: string | undefined;
  readonly pathPrefix?: string | undefined;
  /** Calls a second from each host. */
  readonly rate: number;
  /** Calls from before the start, from each host. */
  readonly tail: number;
}

export interface WatchResponse {
  /** Sealed. It is good for this operator at all servers, for an hour. */
  readonly ticket: string;
  /** The target's full name. */
  readonly target: string;
  readonly side: WatchSide;
  /** Probable mistakes in the filters. An older server sends none. */
  readonly warnings?: readonly string[] | undefined;
  /** The URLs of each other server. */
  readonly servers: readonly (readonly string[])[];
}

/** POST /v1/watches/calls with `{ticket}`: the calls since the last poll. 409 `watch_expired`: start it again. */
export interface WatchedCalls {
  /** Every host that the watch concerns. */
  readonly hosts: readonly HostCalls[];
  readonly servers: WatchResponse["servers"];
}

export type HostCalls =
  | ({ readonly host: string; readonly calls: readonly AccessRecord[] } & Omit<
      WatchResult,
      "lines"
    >)
  /** Without `error`: its agent has no session with this server. */
  | { readonly host: string; readonly error?: string | undefined };

/** What a server asks an agent for. */
export interface Watch {
  readonly id: string;
  /** The same for all watches of one operator. */
  readonly holder?: string | undefined;
  readonly kind: WatchKind;
  /** In CEL (agent/api/telemetry/call-filter.ts). */
  readonly filter: string;
  readonly rate: number;
  readonly tail: number;
  readonly charsMax: number;
  /** `NAMESPACE/NAME`. The answer's `isLogged` is about these; none: about any workload. */
  readonly workloads: readonly string[];
  readonly direction: "inbound" | "outbound";
}

export interface WatchResult {
  /** Each is the JSON of an AccessRecord. */
  readonly lines: readonly string[];
  /** Calls that matched and were left out, for the rate or the size. */
  readonly skipped: number;
  /** The watch began with this question, so earlier calls were not collected. */
  readonly isNew: boolean;
  /** False: no access log is on for these calls. */
  readonly isLogged: boolean;
  /** Connections that stayed in old processes after an upgrade. No watch sees them. */
  readonly unseenConnections: number;
}

/** To a server's `watch`, whose `turn` it repeats. */
export interface WatchReply {
  readonly type: "watch";
  readonly turn: number;
  readonly answer?: WatchResult | undefined;
  readonly error?: string | undefined;
}
