// Schema of an agent's reply about a decision. Every string and list is bounded, and unknown fields
// are rejected. The agent's statements about its own policies are not verified.
import * as z from "zod";
import {
  CHANGES_MAX,
  LISTED_ALTERNATIVES_MAX,
  LISTED_PATTERNS_MAX,
  LISTED_POLICIES_MAX,
  LISTED_RULES_MAX,
  type PolicyChange,
} from "#agent/api/session/explain.ts";

const NOTES_MAX = 64;

/** Policies may hold long patterns; the whole message has its own bound. */
const text = z.string().max(8_192);
const name = z.string().max(1_024);
/** SPIFFE-ID.md 2.3 */
const identity = z.string().max(2_048);
const count = z.int().nonnegative();

const clause = z.strictObject({
  path: name,
  patterns: z.array(text).max(LISTED_PATTERNS_MAX),
  omitted: count,
  actual: text,
});

/** Covers the alternatives of operations, followed by conditions. */
const CLAUSES_MAX = LISTED_ALTERNATIVES_MAX;
const rule = z.strictObject({
  path: name,
  outcome: z.enum(["match", "no_match", "unknown"]),
  clauses: z.array(clause).max(CLAUSES_MAX),
});

const step = z.strictObject({
  kind: z.enum(["PeerAuthentication", "AuthorizationPolicy", "RateLimit"]),
  name: name.optional(),
  setting: name,
  outcome: z.enum(["passes", "allows", "denies", "no_match", "counts", "unknown"]),
  rules: z.array(rule).max(LISTED_RULES_MAX),
  rulesOmitted: count,
});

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

const explanation = z.strictObject({
  verdict: z.enum(["allowed", "denied", "unknown"]),
  reason: text,
  query: z.strictObject({
    from: z.strictObject({ identity: identity.optional(), address: name.optional() }),
    to: z.strictObject({
      workload: name,
      identity: identity.optional(),
      port: count,
      service: name.optional(),
      serverName: name.optional(),
    }),
    request: z.strictObject(request).optional(),
  }),
  // PeerAuthentication, policies, limits.
  steps: z.array(step).max(1 + 2 * LISTED_POLICIES_MAX),
  admit: changes,
  notes: z.array(text).max(NOTES_MAX),
});

export const decisionRecord = z.strictObject({
  id: name,
  cause: z.enum([
    "authorization",
    "peer_authentication",
    "rate_limit",
    "concurrency",
    "authentication",
    "connection",
  ]),
  by: text,
  firstAtMs: z.number(),
  lastAtMs: z.number(),
  times: count,
  epoch: count,
  version: count,
  from: z.strictObject({ identity: identity.optional(), address: name }),
  to: z.strictObject({
    workload: name.optional(),
    service: name.optional(),
    address: name,
    port: count,
    serverName: name.optional(),
  }),
  request: z
    .strictObject({
      ...request,
      headers: z.array(z.tuple([name, name])).max(NOTES_MAX),
      notRecorded: z.array(name).max(NOTES_MAX * 2),
      inspected: z
        .array(name)
        .max(NOTES_MAX * 2)
        .optional(),
    })
    .optional(),
});

export const decisionResult = z.strictObject({
  host: name,
  record: decisionRecord,
  reason: text,
  hint: text.optional(),
  explanation: explanation.optional(),
  now: explanation.optional(),
});

export const decisionReply = z.strictObject({
  type: z.literal("decision"),
  requestId: count,
  result: decisionResult.optional(),
  /** Why there is no result, with a hint. */
  error: text.optional(),
});
