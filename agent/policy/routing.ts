// Snapshot types for HTTP and TCP routes: their match conditions and actions.
import type { ExtAuthzProvider } from "./ext-authz-provider.ts";
import type { Labels } from "./match/labels.ts";

export type StringMatch =
  | { readonly is: "exact"; readonly value: string }
  | { readonly is: "prefix"; readonly value: string }
  /** RE2 syntax, anchored at both ends. */
  | { readonly is: "regex"; readonly value: string }
  | { readonly is: "present" };

export interface NamedMatch {
  /** Lower case for headers. */
  readonly name: string;
  readonly match: StringMatch;
}

export interface ClaimMatch {
  /** Claim b inside claim a is ["a", "b"]. */
  readonly path: readonly string[];
  readonly match: StringMatch;
}

/** All specified conditions must match. */
export interface HttpMatch {
  readonly name?: string | undefined;
  readonly uri?: StringMatch | undefined;
  readonly ignoreUriCase?: boolean | undefined;
  readonly scheme?: StringMatch | undefined;
  readonly method?: StringMatch | undefined;
  readonly authority?: StringMatch | undefined;
  readonly headers?: readonly NamedMatch[] | undefined;
  readonly withoutHeaders?: readonly NamedMatch[] | undefined;
  readonly queryParams?: readonly NamedMatch[] | undefined;
  /** Claims of the end user's token. */
  readonly claims?: readonly ClaimMatch[] | undefined;
  readonly withoutClaims?: readonly ClaimMatch[] | undefined;
  readonly port?: number | undefined;
  readonly sourceLabels?: Labels | undefined;
  readonly sourceNamespace?: string | undefined;
}

export interface HttpRoute {
  /** For logs: `NAMESPACE/VIRTUALSERVICE:ROUTE_NAME_OR_INDEX`, or `default`. */
  readonly name: string;
  /**
   * Any entry may match, and an empty list matches everything. compile() creates one route per
   * match, so there is at most one entry. A prefix rewrite replaces the prefix of `matches[0]`.
   */
  readonly matches: readonly HttpMatch[];
  readonly action: ForwardAction | RedirectAction | DirectAction;
  readonly headers: HeaderOps;
  /** Must allow a request before the action runs. Only a gateway's routes have one. */
  readonly authorizer?: ExtAuthzProvider | undefined;
  /** Its requests are counted under this name. Absent: they are not counted separately. */
  readonly statPrefix?: string | undefined;
  /** From a GRPCRoute: HTTP/2 clients are routed even on a port without a declared protocol. */
  readonly isGrpc?: true | undefined;
  /**
   * Routes with the same number come from one resource. They apply only to clients that match the
   * source conditions of no earlier resource. Absent for the first resource.
   */
  readonly fallback?: number | undefined;
}

export interface HeaderOps {
  readonly request: HeaderEdit;
  readonly response: HeaderEdit;
}
export interface HeaderEdit {
  /** Values of `set` and `add` contain command operators (agent/contracts/logs/field-format.ts). */
  readonly isFormat?: true | undefined;
  readonly set: readonly HeaderField[];
  readonly add: readonly HeaderField[];
  readonly remove: readonly string[];
}
export type HeaderField = readonly [name: string, value: string];

export interface ForwardAction {
  readonly is: "forward";
  readonly destinations: readonly Destination[];
  /** Timeout for the whole request, including retries. Undefined: none (Istio's default). */
  readonly timeoutMs: number | undefined;
  readonly retry: RetryPolicy | undefined;
  readonly rewrite: Rewrite | undefined;
  readonly fault: Fault | undefined;
  /** Destinations that receive a copy of a percentage of the requests. Absent: none. */
  readonly mirrors?: readonly MirrorPolicy[] | undefined;
  /** Absent: the app handles CORS itself. */
  readonly cors?: CorsPolicy | undefined;
}

export interface MirrorPolicy {
  /** As in Destination. */
  readonly cluster: number | undefined;
  readonly percent: number;
}

/**
 * Lists are preformatted as response header values. An empty value omits the header. `*` in
 * `methods` and `headers` echoes the preflight request.
 */
export interface CorsPolicy {
  /** Any entry may match. The exact value `*` matches every origin. */
  readonly origins: readonly StringMatch[];
  readonly methods: string;
  readonly headers: string;
  readonly exposed: string;
  /** Seconds. */
  readonly maxAge: string;
  readonly credentials: boolean;
  /** Preflight requests of other origins go to the app. */
  readonly forwardsUnmatched: boolean;
}

export interface Destination {
  /** Index into Snapshot.clusters. Undefined: the subset or host does not exist (503, NC). */
  readonly cluster: number | undefined;
  /** Relative to the sum over the route. */
  readonly weight: number;
  readonly headers: HeaderOps;
  /** Replaces the request's authority, unless the route rewrites it. */
  readonly authority?: string | undefined;
  /** The Rollout that splits these requests. Absent: none. */
  readonly rollout?: RolloutPart | undefined;
}

export interface RolloutPart {
  /** Index into Snapshot.rollouts. */
  readonly at: number;
  /**
   * The new version, which gets its share of the requests. Absent: this destination is the new
   * version.
   */
  readonly to?: Destination | undefined;
}

export interface Rollout {
  /** `NAMESPACE/NAME` */
  readonly name: string;
  /** Identifies the step. See RolloutStatus. */
  readonly sinceMs: number;
  /** The new version's share of requests. */
  readonly percent: number;
  /**
   * Clients with the same value of this cookie go to the same version. Absent: requests are
   * assigned randomly.
   */
  readonly cookie?: string | undefined;
  /** One shared slot per counter, laid out as in agent/policy/rollout-counters.ts. */
  readonly slots: readonly number[];
}

export interface Rewrite {
  readonly uri?: string | undefined;
  readonly authority?: string | undefined;
  readonly uriRegex?: { readonly match: string; readonly rewrite: string } | undefined;
}

export interface RetryPolicy {
  /** Retries after the first try. */
  readonly attempts: number;
  /**
   * Set if the route states `attempts` above 0. They then include the resends after a closed pooled
   * connection or a silent host, so that apps get a request at most `attempts` + 1 times.
   */
  readonly countsResends?: true | undefined;
  readonly perTryTimeoutMs: number | undefined;
  /** The per-try timeout ends with the response's last byte. Absent: with its head. */
  readonly perTryCoversBody?: true | undefined;
  readonly on: readonly RetryCondition[];
  /** From `retriable-status-codes` and bare numbers in retryOn. */
  readonly statusCodes: readonly number[];
  readonly backoffBaseMs: number;
  /**
   * Retries the 503 of a destination's agent if its app refused the connection, and never if the app
   * reset it. Absent: that is a status like any other, as between Istio's sidecars.
   */
  readonly retriesAppRefusals?: true | undefined;
  /** A retry may go to an endpoint that already failed. */
  readonly mayRepeat?: true | undefined;
  /** Retries go to more distant localities if the near endpoints keep failing. */
  readonly retriesRemoteLocalities?: true | undefined;
}
export type RetryCondition =
  | "5xx"
  | "gateway-error"
  | "reset"
  /** Only for HTTPRoutes. Envoy has no such condition. */
  | "per-try-timeout"
  | "connect-failure"
  | "refused-stream"
  | "retriable-4xx"
  | "retriable-status-codes"
  | "envoy-ratelimited"
  | "reset-before-request"
  | "unavailable"
  | "cancelled"
  | "deadline-exceeded"
  | "internal"
  | "resource-exhausted";

export interface Fault {
  readonly delay?: { readonly ms: number; readonly percent: number } | undefined;
  readonly abort?: AbortFault | undefined;
}

interface AbortFault {
  readonly status: number;
  /** The status for gRPC clients. Absent: derived from `status`. */
  readonly grpcStatus?: number | undefined;
  readonly percent: number;
}

export interface RedirectAction {
  readonly is: "redirect";
  readonly status: number;
  /** Replaces the prefix that the route matched. */
  readonly prefixRewrite?: string | undefined;
  readonly uri?: string | undefined;
  readonly authority?: string | undefined;
  readonly scheme?: string | undefined;
  readonly port?: number | "from_protocol_default" | undefined;
  readonly cors?: CorsPolicy | undefined;
}

export interface DirectAction {
  readonly is: "direct";
  readonly status: number;
  readonly body: string;
  /** A binary body in base64, which replaces `body`. */
  readonly bytes?: string | undefined;
  readonly cors?: CorsPolicy | undefined;
}

export interface TcpRoute {
  readonly name: string;
  /** Any entry may match, and an empty list matches every connection. */
  readonly matches: readonly TcpMatch[];
  readonly destinations: readonly Destination[];
}
export interface TcpMatch {
  /**
   * SNI in lower case: an exact name, `*.x` for all subdomains of x, or `*` for all, including
   * clients without SNI.
   */
  readonly serverNames?: readonly string[] | undefined;
  readonly destinationCidrs?: readonly string[] | undefined;
  readonly port?: number | undefined;
  readonly sourceLabels?: Labels | undefined;
  readonly sourceNamespace?: string | undefined;
}
