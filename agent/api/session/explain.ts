// Query and response types of `meshctl explain`, which shows why a call was or would be denied.
// Agents and the config server both respond with them. The file has only types and limits, so
// importing it loads nothing else.

/** Maximum patterns displayed per list. The rest are counted. */
export const LISTED_PATTERNS_MAX = 4;
/** Maximum sources (or operations) displayed for a rule in which none of them matches. */
export const LISTED_ALTERNATIVES_MAX = 4;
/** Maximum rules displayed in total, matching rules first. */
export const LISTED_RULES_MAX = 256;
export const LISTED_POLICIES_MAX = 64;
/** Maximum displayed length of a pattern or a queried value. */
export const DISPLAY_CHARS_MAX = 256;
/** Maximum edits in one explanation. A fix that needs more is not suggested. */
export const CHANGES_MAX = 64;

/** A hypothetical call, described with the names that an operator would use. */
export interface ExplainQuery {
  /**
   * Workload, `NAMESPACE/NAME`, service, SPIFFE ID, host, or `plaintext` for an unauthenticated
   * client.
   */
  readonly from: string;
  /** Service, workload, `NAMESPACE/NAME` or SPIFFE ID. */
  readonly to: string;
  /**
   * A service's port, or the port that an app listens on. Default: the only port, or the only HTTP
   * port.
   */
  readonly port?: number | undefined;
  /** Default: none on a TCP port, otherwise GET. */
  readonly method?: string | undefined;
  readonly path?: string | undefined;
  /** Host field of the request. Default: the service's name. */
  readonly host?: string | undefined;
  /** May include the end user's claims, encoded as in DecisionRecord. */
  readonly headers?: readonly (readonly [name: string, value: string])[] | undefined;
  /** The client's source address. Default: its host's address. */
  readonly address?: string | undefined;
  /** The SNI that the client sends, if the app terminates TLS. */
  readonly serverName?: string | undefined;
  /** Treats the call as an opaque connection, on a port that could carry either. */
  readonly isTcp?: boolean | undefined;
}

export interface ExplainResponse {
  readonly epoch: number;
  readonly version: number;
  /**
   * One result per workload, because a service may be backed by several workloads with different
   * policies.
   */
  readonly results: readonly ExplainResult[];
  readonly notes: readonly string[];
}
export interface ExplainResult {
  /** Where the workload runs. */
  readonly hosts: readonly string[];
  readonly explanation: Explanation;
}

/** Why a query could not be evaluated. */
export interface ExplainError {
  readonly code:
    | "unknown_name"
    | "ambiguous_name"
    | "no_such_port"
    | "not_here"
    | "invalid_question";
  readonly message: string;
  readonly hint: string;
}

export interface Explanation {
  /** `unknown`: it depends on a value that a recorded call lacks. */
  readonly verdict: "allowed" | "denied" | "unknown";
  /** The deciding factor, in one sentence. */
  readonly reason: string;
  readonly query: CallView;
  /** Every check, in evaluation order. */
  readonly steps: readonly ExplainStep[];
  /**
   * Edits that together would allow the call. Empty if it is already allowed, or if no supported
   * edit would help.
   */
  readonly admit: readonly PolicyChange[];
  readonly notes: readonly string[];
}

export interface CallView {
  readonly from: {
    /** SPIFFE ID. Absent: an unauthenticated plaintext client. */
    readonly identity?: string | undefined;
    readonly address?: string | undefined;
  };
  readonly to: {
    /** `NAMESPACE/NAME` of the workload. */
    readonly workload: string;
    readonly identity?: string | undefined;
    /** The port its app listens on. */
    readonly port: number;
    /** Canonical host of the target service. */
    readonly service?: string | undefined;
    /** SNI of the ClientHello. Absent: there was none, or it was not inspected. */
    readonly serverName?: string | undefined;
  };
  /** Absent: an opaque connection. */
  readonly request?:
    | { readonly method: string; readonly path: string; readonly host: string }
    | undefined;
}

export interface ExplainStep {
  readonly kind: "PeerAuthentication" | "AuthorizationPolicy" | "RateLimit";
  /** `NAMESPACE/NAME`. Undefined: the default applies, because no policy exists. */
  readonly name?: string | undefined;
  /** The mode (STRICT, PERMISSIVE, DISABLE), the action (DENY, ALLOW), or the limit's rate. */
  readonly setting: string;
  /**
   * `no_match`: the policy does not affect the call. `counts`: a limit counts the request, and its
   * remaining capacity changes constantly. `unknown`: the policy depends on a value that is not
   * available.
   */
  readonly outcome: "passes" | "allows" | "denies" | "no_match" | "counts" | "unknown";
  readonly rules: readonly RuleTrace[];
  /** Number of rules omitted. */
  readonly rulesOmitted: number;
}

export interface RuleTrace {
  /** Path in the resource, such as `spec.rules[0]`. */
  readonly path: string;
  readonly outcome: "match" | "no_match" | "unknown";
  /**
   * The first failing clause, or the first of each alternative (sources, operations). Empty: the
   * rule matched.
   */
  readonly clauses: readonly ClauseMiss[];
}

export interface ClauseMiss {
  /** Relative to its rule: `from[0].source.principals`. */
  readonly path: string;
  readonly patterns: readonly string[];
  readonly omitted: number;
  /** The call's actual value, or why there is none: `no identity`, `no such header`. */
  readonly actual: string;
}

/** One edit of a resource. */
export interface PolicyChange {
  readonly kind: "AuthorizationPolicy" | "PeerAuthentication" | "RateLimit";
  /** `NAMESPACE/NAME` */
  readonly name: string;
  /**
   * `add`: appends `value` to the list at `path`, creating the list if needed. `set`: replaces the
   * field with `value`. `create`: `value` is a whole new resource.
   */
  readonly edit: "add" | "set" | "create";
  readonly path: string;
  readonly value: unknown;
  /** The other traffic that this edit would also allow. Absent: it allows only the queried call. */
  readonly widens?: string | undefined;
}
