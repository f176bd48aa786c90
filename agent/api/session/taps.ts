// Types for live traffic taps: `meshctl tap` and `meshctl logs` (docs/design/telemetry.md). The CLI
// starts a tap, and then polls any one server with its ticket. That server queries the agents of
// all servers. Only agents keep state, and only for TAP_LEASE_MS after the last poll.

/** An agent drops a tap that is not polled for this long. */
export const TAP_LEASE_MS = 15_000;
/** Maximum taps per agent. At the limit, the operator with the most taps loses one. */
export const TAPS_MAX = 8;
/** Maximum calls per second, per tap and host. */
export const TAP_RATE_MAX = 500;
/** Logged calls that a data thread keeps for each workload and direction. */
export const TAIL_MAX = 100;
/** Maximum total length of the lines in one agent response. */
export const TAP_CHARS_MAX = 524_288;
/** Of the JSON of a TapFilter and its workloads. */
export const TAP_FILTER_CHARS_MAX = 32_768;

/** `tap`: all calls, with few fields. `logs`: the calls that the access log writes, with all fields. */
export type TapKind = "tap" | "logs";
/** `inbound`: calls that the target receives. `outbound`: calls that it makes. `callers`: calls to it, as the callers' agents see them. */
export type TapSide = "inbound" | "outbound" | "callers";

/** POST /v1/taps. A call must match all filters. */
export interface TapRequest {
  readonly kind: TapKind;
  /** A service or a workload. */
  readonly target: string;
  /** Random. A request with the same nonce continues the existing tap at the agents. */
  readonly nonce: string;
  /** Default: `inbound`; `outbound` for a workload without services; `callers` for a service without workloads. */
  readonly side?: TapSide | undefined;
  /** Any of these: `503`, or a class such as `5xx`. */
  readonly statuses?: readonly string[] | undefined;
  readonly isFailed?: boolean | undefined;
  readonly minDurationMs?: number | undefined;
  /** A workload, a service, a SPIFFE ID, a host, or `plaintext`. */
  readonly from?: string | undefined;
  readonly method?: string | undefined;
  readonly pathPrefix?: string | undefined;
  /** Maximum calls per second from each host. */
  readonly rate: number;
  /** Number of earlier calls to include from each host. */
  readonly tail: number;
}

export interface TapResponse {
  /** Encrypted. Valid for this operator at all servers for one hour. */
  readonly ticket: string;
  /** The target's full name. */
  readonly target: string;
  readonly side: TapSide;
  /** The mesh's own. Absent: the server is from a release without partners. */
  readonly trustDomain?: string | undefined;
  /** Probable mistakes in the filters. */
  readonly warnings: readonly string[];
  /** The URLs of each other server, in case this one fails. */
  readonly servers: readonly (readonly string[])[];
}

/**
 * A call must meet all conditions. They read only fields that a tap shows, because a condition on a
 * query string or header would reveal it bit by bit.
 */
export interface TapFilter
  extends Pick<TapRequest, "statuses" | "isFailed" | "minDurationMs" | "method" | "pathPrefix"> {
  /** The call is for one of these hosts, or its local address has one of `ports`. */
  readonly service?: { readonly hosts: readonly string[]; readonly ports: readonly number[] };
  /** The client's SPIFFE ID. Empty: clients without one. */
  readonly identity?: string | undefined;
}

/** The tap that a server requests from an agent. */
export interface Tap {
  readonly id: string;
  /** The same for all taps of one operator. */
  readonly holder?: string | undefined;
  readonly kind: TapKind;
  readonly filter: TapFilter;
  readonly rate: number;
  readonly tail: number;
  readonly charsMax: number;
  /** `NAMESPACE/NAME` of the workloads whose calls it selects. Empty: any workload. */
  readonly workloads: readonly string[];
  readonly direction: "inbound" | "outbound";
}
