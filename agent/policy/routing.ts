// What a snapshot says of routes: which requests and connections they match, and what happens to these.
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

/** All that is given must hold. */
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
  /** Of the end user's token. */
  readonly claims?: readonly ClaimMatch[] | undefined;
  readonly withoutClaims?: readonly ClaimMatch[] | undefined;
  readonly port?: number | undefined;
  readonly sourceLabels?: Labels | undefined;
  readonly sourceNamespace?: string | undefined;
}

export interface HttpRoute {
  /** For logs: `NAMESPACE/VIRTUALSERVICE:ROUTE_NAME_OR_INDEX`, or `default`. */
  readonly name: string;
  /** Any of these; none: everything matches. compile() gives each match a route of its own, so there is at most one, and what
   *  a prefix rewrite replaces is `matches[0]`. */
  readonly matches: readonly HttpMatch[];
  readonly action: ForwardAction | RedirectAction | DirectAction;
  readonly headers: HeaderOps;
  /** Its requests are counted under this name. Absent: not by themselves. */
  readonly statPrefix?: string | undefined;
}

export interface HeaderOps {
  readonly request: HeaderEdit;
  readonly response: HeaderEdit;
}
export interface HeaderEdit {
  /** Values of `set` and `add` have operators (agent/base/format/field-format.ts). */
  readonly isFormat?: true | undefined;
  readonly set: readonly HeaderField[];
  readonly add: readonly HeaderField[];
  readonly remove: readonly string[];
}
export type HeaderField = readonly [name: string, value: string];

export interface ForwardAction {
  readonly is: "forward";
  readonly destinations: readonly Destination[];
  /** Whole request, retries included; undefined: none (Istio's default). */
  readonly timeoutMs: number | undefined;
  readonly retry: RetryPolicy | undefined;
  readonly rewrite: Rewrite | undefined;
  readonly fault: Fault | undefined;
  /** Destinations that get a copy of so many requests. Absent: none. */
  readonly mirrors?: readonly MirrorPolicy[] | undefined;
  /** Absent: pages of other origins are the app's matter. */
  readonly cors?: CorsPolicy | undefined;
}

export interface MirrorPolicy {
  /** As Destination's. */
  readonly cluster: number | undefined;
  readonly percent: number;
}

/** Lists are as the fields of a response write them; empty: the field is left out. `*` in `methods` and `headers` is what is asked for. */
export interface CorsPolicy {
  /** Any of these; the exact text `*` is every origin. */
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
  /** Index into Snapshot.clusters; undefined: a subset or host that does not exist (503, NC). */
  readonly cluster: number | undefined;
  /** Relative to the sum over the route. */
  readonly weight: number;
  readonly headers: HeaderOps;
  /** In the place of the request's, unless the route rewrites that itself. */
  readonly authority?: string | undefined;
  /** The Rollout that divides requests here. Absent: none. */
  readonly rollout?: RolloutPart | undefined;
}

export interface RolloutPart {
  /** Index into Snapshot.rollouts. */
  readonly at: number;
  /** The new version, which gets its share of them. Absent: this is the new version. */
  readonly to?: Destination | undefined;
}

export interface Rollout {
  /** `NAMESPACE/NAME` */
  readonly name: string;
  /** As RolloutStatus has it. */
  readonly sinceMs: number;
  /** Of the new version. */
  readonly percent: number;
  /** Clients with the same value go to the same version. Absent: by chance. */
  readonly cookie?: string | undefined;
  /** One shared slot for each counter; agent/policy/rollout-counters.ts says what each counts. */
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
  readonly perTryTimeoutMs: number | undefined;
  readonly on: readonly RetryCondition[];
  /** From `retriable-status-codes` and bare numbers in retryOn. */
  readonly statusCodes: readonly number[];
  readonly backoffBaseMs: number;
  /** A retry may go where a try has failed. */
  readonly mayRepeat?: true | undefined;
  /** Retries go to endpoints farther away, where those near by keep failing. */
  readonly retriesRemoteLocalities?: true | undefined;
}
export type RetryCondition =
  | "5xx"
  | "gateway-error"
  | "reset"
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
  /** To a gRPC client. Absent: what `status` is to one. */
  readonly grpcStatus?: number | undefined;
  readonly percent: number;
}

export interface RedirectAction {
  readonly is: "redirect";
  readonly status: number;
  /** In the place of the prefix that the route matched. */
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
  /** In its place, for what is no text: base64. */
  readonly bytes?: string | undefined;
  readonly cors?: CorsPolicy | undefined;
}

export interface TcpRoute {
  readonly name: string;
  /** Any of these; none: every connection. */
  readonly matches: readonly TcpMatch[];
  readonly destinations: readonly Destination[];
}
export interface TcpMatch {
  /** Of a ClientHello, lower case: a name, or `*.x` for all below x, or `*` for all, nameless ones too. */
  readonly serverNames?: readonly string[] | undefined;
  readonly destinationCidrs?: readonly string[] | undefined;
  readonly port?: number | undefined;
  readonly sourceLabels?: Labels | undefined;
  readonly sourceNamespace?: string | undefined;
}
