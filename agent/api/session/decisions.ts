// Types and ids of decisions, which record a denied call and the policy that denied it. The id
// appears in the response (x-ironmesh-decision), the agent's log and the access log. The record
// stays on the denying host (agent/observe/logs/denial-log.ts).
import type { Explanation } from "./explain.ts";

/** Maximum length of a response as JSON. A longer one is sent with fewer rules. */
export const DECISION_RESPONSE_CHARS_MAX = 262_144;

/**
 * `authentication`: the end user's token is invalid, and `by` gives the reason. `connection`: the
 * agent itself rejected the connection, as unserved or over a limit. `by` is then the reason label
 * of `ironmesh_connections_refused_total`.
 */
export type DecisionCause =
  | "authorization"
  | "peer_authentication"
  | "rate_limit"
  | "concurrency"
  | "authentication"
  | "connection";

/**
 * Repeated denials of the same call by the same policies in the same config version share one
 * record and id.
 */
export interface DecisionRecord {
  readonly id: string;
  readonly cause: DecisionCause;
  /** The policies as `NAMESPACE/NAME, ...`, the limit's name, or the reason label. */
  readonly by: string;
  /** Unix milliseconds. */
  readonly firstAtMs: number;
  readonly lastAtMs: number;
  readonly times: number;
  /** The epoch and version of the configuration that made the decision. */
  readonly epoch: number;
  readonly version: number;
  readonly from: {
    /** SPIFFE ID by mTLS; absent: plaintext, or a process of this host. */
    readonly identity?: string | undefined;
    readonly address: string;
  };
  readonly to: {
    /** `NAMESPACE/NAME` */
    readonly workload?: string | undefined;
    readonly service?: string | undefined;
    readonly address: string;
    readonly port: number;
    /** SNI of the connection's ClientHello. Absent: it had none, or it was not inspected. */
    readonly serverName?: string | undefined;
  };
  /** Absent for an opaque connection. */
  readonly request?:
    | {
        readonly method: string;
        /** Without its query. */
        readonly path: string;
        readonly host: string;
        /**
         * Only the headers that a policy clause reads. Claims of a verified token appear as
         * `request.auth.claims[NAME]`, with JSON values.
         */
        readonly headers: readonly (readonly [name: string, value: string])[];
        /**
         * Names of those headers, or `:path` and `:authority`, whose values were not recorded: too
         * long, or named like a secret.
         */
        readonly notRecorded: readonly string[];
        /** The headers and claims that the agent looked for. Any other one is unknown, not absent. */
        readonly inspected?: readonly string[] | undefined;
      }
    | undefined;
}

/** GET /decisions/ID on an agent's admin socket, GET /v1/decisions/ID on the server. */
export interface DecisionResponse {
  /** The host whose agent denied the call. */
  readonly host: string;
  readonly record: DecisionRecord;
  /** One sentence. */
  readonly reason: string;
  /** The suggested action. Absent if the explanation includes it. */
  readonly hint?: string | undefined;
  /**
   * Clause-by-clause explanation under the policies of that time. Absent: they are no longer
   * stored, or no policy decided.
   */
  readonly explanation?: Explanation | undefined;
  /**
   * The explanation of the same call under the current policies. Absent: they are unchanged, or no
   * policy decided.
   */
  readonly now?: Explanation | undefined;
}

// Decision ids are TAG-NONCE-COUNT in Crockford's base 32. The tag locates the host without
// revealing its name. The nonce is fixed for a data thread's lifetime.

const DIGITS = "0123456789abcdefghjkmnpqrstvwxyz";
const ID = /^([0-9a-hjkmnp-tv-z]{6})-[0-9a-hjkmnp-tv-z]{5}-[0-9a-hjkmnp-tv-z]{1,10}$/;

/** Encodes `value`, padded to at least `digits` digits. */
export function base32(value: number, digits: number): string {
  let text = "";
  for (let left = value; left > 0 || text.length < digits; left = Math.floor(left / 32))
    text = DIGITS.charAt(left % 32) + text;
  return text;
}

/** 30 bits of FNV-1a. If two hosts share a tag, both are queried. */
export function hostTag(host: string): string {
  let hash = 0x811c9dc5;
  for (let i = 0; i < host.length; i++)
    hash = Math.imul(hash ^ host.charCodeAt(i), 0x01000193) >>> 0;
  return base32(hash % 2 ** 30, 6);
}

/** Returns the host tag of a decision id, or undefined if the id is malformed. */
export const tagOf = (id: string): string | undefined => ID.exec(id)?.[1];
