// Schema of an agent's reply about a decision. Every string and list is bounded, and unknown fields
// are dropped. The agent's statements about its own policies are not verified.

import * as z from "zod";
import {
  CHANGES_MAX,
  LISTED_ALTERNATIVES_MAX,
  LISTED_PATTERNS_MAX,
  LISTED_POLICIES_MAX,
  LISTED_RULES_MAX,
  type PolicyChange,
  RECORDED_GROUPS_MAX,
} from "#agent/api/session/explain.ts";
import type { Parsed } from "./parsed.ts";

const NOTES_MAX = 64;

/** Policies may hold long patterns; the whole message has its own bound. */
const text = z.string().max(8_192);
const name = z.string().max(1_024);
/** SPIFFE-ID.md 2.3 */
const identity = z.string().max(2_048);
const count = z.int().nonnegative();

const clause = z.object({
  /** Relative to its rule: `from[0].source.principals`. */
  path: name,
  patterns: z.array(text).max(LISTED_PATTERNS_MAX),
  omitted: count,
  /** The call's actual value, or why there is none: `no identity`, `no such header`. */
  actual: text,
});
export type ClauseMiss = Parsed<typeof clause>;

/** Covers the alternatives of operations, followed by conditions. */
const CLAUSES_MAX = LISTED_ALTERNATIVES_MAX;
const rule = z.object({
  /** Path in the resource, such as `spec.rules[0]`. */
  path: name,
  outcome: z.enum(["match", "no_match", "unknown"]),
  /**
   * The first failing clause, or the first of each alternative (sources, operations). Empty: the
   * rule matched.
   */
  clauses: z.array(clause).max(CLAUSES_MAX),
});
export type RuleTrace = Parsed<typeof rule>;

const step = z.object({
  kind: z.enum(["PeerAuthentication", "AuthorizationPolicy", "RateLimit"]),
  /** `NAMESPACE/NAME`. Undefined: the default applies, because no policy exists. */
  name: name.optional(),
  /** The mode (STRICT, PERMISSIVE, DISABLE), the action (DENY, ALLOW), or the limit's rate. */
  setting: name,
  /**
   * `no_match`: the policy does not affect the call. `counts`: a limit counts the request, and its
   * remaining capacity changes constantly. `unknown`: the policy depends on a value that is not
   * available.
   */
  outcome: z.enum(["passes", "allows", "denies", "no_match", "counts", "unknown"]),
  rules: z.array(rule).max(LISTED_RULES_MAX),
  /** Number of rules omitted. */
  rulesOmitted: count,
});
export type ExplainStep = Parsed<typeof step>;

/**
 * An agent's edits are discarded, because the server computes its own
 * (registry/diagnose/find-decision.ts). They are arbitrary JSON, so validating them could take
 * unbounded time.
 */
const changes = z
  .array(z.unknown())
  .max(CHANGES_MAX)
  .transform((): PolicyChange[] => []);

const request = { method: name, path: text, host: name };

const explanation = z.object({
  /** `unknown`: it depends on a value that a recorded call lacks. */
  verdict: z.enum(["allowed", "denied", "unknown"]),
  /** The deciding factor, in one sentence. */
  reason: text,
  query: z.object({
    from: z.object({
      /** SPIFFE ID. Absent: an unauthenticated plaintext client. */
      identity: identity.optional(),
      address: name.optional(),
    }),
    to: z.object({
      /** `NAMESPACE/NAME` of the workload. */
      workload: name,
      identity: identity.optional(),
      /** The port its app listens on. */
      port: count,
      /** Canonical host of the target service. */
      service: name.optional(),
      /** SNI of the ClientHello. Absent: there was none, or it was not inspected. */
      serverName: name.optional(),
    }),
    /** Absent: an opaque connection. */
    request: z.object(request).optional(),
  }),
  // PeerAuthentication, policies, limits.
  /** Every check, in evaluation order. */
  steps: z.array(step).max(1 + 2 * LISTED_POLICIES_MAX),
  /**
   * Edits that together would allow the call. Empty if it is already allowed, or if no supported
   * edit would help.
   */
  admit: changes,
  notes: z.array(text).max(NOTES_MAX),
});
export type CallView = Explanation["query"];

export type Explanation = Parsed<typeof explanation>;

export const decisionRecord = z.object({
  id: name,
  cause: z.enum([
    "authorization",
    "peer_authentication",
    "rate_limit",
    "concurrency",
    "authentication",
    "connection",
  ]),
  /** The policies as `NAMESPACE/NAME, ...`, the limit's name, or the reason label. */
  by: text,
  /** Unix milliseconds. */
  firstAtMs: z.int(),
  lastAtMs: z.int(),
  times: count,
  /** The epoch and version of the configuration that made the decision. */
  epoch: count,
  version: count,
  from: z.object({
    /** SPIFFE ID or `user:NAME`, by mTLS; absent: plaintext, or a process of this host. */
    identity: identity.optional(),
    /** A user's first groups. */
    groups: z.array(name).max(RECORDED_GROUPS_MAX).readonly().optional(),
    address: name,
  }),
  to: z.object({
    /** `NAMESPACE/NAME` */
    workload: name.optional(),
    service: name.optional(),
    address: name,
    port: count,
    /** SNI of the connection's ClientHello. Absent: it had none, or it was not inspected. */
    serverName: name.optional(),
  }),
  /** Absent for an opaque connection. Its path has no query. */
  request: z
    .object({
      ...request,
      /**
       * Only the headers that a policy clause reads. Claims of a verified token appear as
       * `request.auth.claims[NAME]`, with JSON values.
       */
      headers: z.array(z.tuple([name, name])).max(NOTES_MAX),
      /**
       * Names of those headers, or `:path` and `:authority`, whose values were not recorded: too
       * long, or named like a secret.
       */
      notRecorded: z.array(name).max(NOTES_MAX * 2),
      /** The headers and claims that the agent looked for. Any other one is unknown, not absent. */
      inspected: z
        .array(name)
        .max(NOTES_MAX * 2)
        .optional(),
    })
    .optional(),
});
/**
 * Repeated denials of the same call by the same policies in the same config version share one
 * record and id.
 */
export type DecisionRecord = Parsed<typeof decisionRecord>;

/**
 * `authentication`: the end user's token is invalid, and `by` gives the reason. `connection`: the
 * agent itself rejected the connection, as unserved or over a limit. `by` is then the reason label
 * of `ironmesh_connections_refused_total`.
 */
export type DecisionCause = DecisionRecord["cause"];

export const decisionResult = z.object({
  /** The host whose agent denied the call. */
  host: name,
  record: decisionRecord,
  /** One sentence. */
  reason: text,
  /** The suggested action. Absent if the explanation includes it. */
  hint: text.optional(),
  /**
   * Clause-by-clause explanation under the policies of that time. Absent: they are no longer
   * stored, or no policy decided.
   */
  explanation: explanation.optional(),
  /**
   * The explanation of the same call under the current policies. Absent: they are unchanged, or no
   * policy decided.
   */
  now: explanation.optional(),
});
/** GET /decisions/ID on an agent's admin socket, GET /v1/decisions/ID on the server. */
export type DecisionResponse = Parsed<typeof decisionResult>;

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
