// The query and limits of `meshctl explain`, which shows why a call was or would be denied. The
// response is in agent/api/messages/decision.ts.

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

/** The groups of a user that a recorded denial has. */
export const RECORDED_GROUPS_MAX = 100;
