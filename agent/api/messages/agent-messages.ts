// Parses and validates agents' session messages: JSON of bounded size, with no coercion. Unknown
// fields are dropped, here and in all other reports, so that a newer agent can add some.

import * as z from "zod";
import { RECEIPT_CHARS_MAX } from "#agent/api/session/deltas.ts";
import { isPoolTag } from "#agent/api/session/gossip.ts";
import { areLines, isSummary, type Summary } from "#agent/api/session/revocations.ts";
import { STORAGE_PROBLEM_CHARS_MAX } from "#agent/api/session/session.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { VERSION_TEXT } from "#agent/base/release.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { edgeReport } from "./edge-report.ts";
import { taskProblemsReport, warningsReport } from "./host-report.ts";
import type { Parsed } from "./parsed.ts";
import { queryReply } from "./queries.ts";
import { rolloutReport } from "./rollout-report.ts";
import { stageReport } from "./stage-report.ts";

/** Large enough for a hello with UNITS_KNOWN_MAX chunks. */
export const AGENT_MESSAGE_BYTES_MAX = 2_097_152;
export const UNITS_KNOWN_MAX = 25_000;
/** Limit on a hello's capabilities: kinds, and the fields of the kinds that restrict traffic. */
export const CAPABILITIES_MAX = 4096;
const FEATURES_MAX = 32;
/** Further reasons are only counted, so that one nack cannot fill the server's memory. */
export const NACK_REASONS_MAX = 32;
export const NACK_REASON_CHARS_MAX = 1024;

const poolTag = z.string().refine(isPoolTag);
const position = { epoch: z.int().nonnegative(), version: z.int().nonnegative() };
const storage = z.object({
  /**
   * Versions from this number on may be missing on the disk. It is 0 while a failed write is being
   * retried. Absent: the running version is stored.
   */
  unstoredFrom: z.int().nonnegative().optional(),
  /** Why a state file cannot be written. Absent: no write is failing. */
  problem: z.string().max(STORAGE_PROBLEM_CHARS_MAX).optional(),
  /** The TrustUpdate whose roots and certificates are all in use and on the disk. */
  trustSequence: z.int().nonnegative().optional(),
  /** Expiry of the host's own certificate on the disk, in Unix milliseconds. */
  certificateNotAfterMs: z.int().nonnegative().optional(),
  /** The first expiry among the certificates of the host and its workloads, in Unix milliseconds. */
  firstExpiryMs: z.int().nonnegative().max(1e15).optional(),
});
/** The part of an agent's state that would survive a restart (ADR 95). */
export type StorageReport = Parsed<typeof storage>;

const message = z.discriminatedUnion("type", [
  z.object({
    type: z.literal("hello"),
    agentVersion: z.string().regex(VERSION_TEXT),
    host: z.string().max(128),
    /**
     * The agent's capabilities: `APIVERSION/KIND`, `KIND.FIELD` and `KIND.FIELD=WORD`
     * (agent/policy/fail-closed/enforced-fields.ts), and REDIRECTS_ALL.
     */
    capabilities: z.array(z.string().max(128)).max(CAPABILITIES_MAX),
    // The version that the agent already has, so that a resume sends only missing units.
    ...position,
    /** That version's receipt. Absent: the agent has no version. */
    receipt: z.string().max(RECEIPT_CHARS_MAX).optional(),
    /** That version's units, as chunk names (agent/pki/version-digest.ts). */
    chunks: z.array(z.string().length(64)).max(UNITS_KNOWN_MAX),
    /**
     * The protocol versions and query names that the agent supports, such as SESSION_PROTOCOL. A
     * newer agent may list several, and the server uses those that it supports.
     */
    features: z.array(z.string().max(64)).max(FEATURES_MAX),
    /** The gossip member list that the agent already has. Absent: none. */
    members: z.object({ list: poolTag, access: poolTag }).optional(),
    /** The revocations that the agent already has. Absent: it wants none. */
    revocations: z.custom<Summary>(isSummary).optional(),
    storage: storage.optional(),
  }),
  z.object({
    type: z.literal("revocations"),
    /** All data threads enforce the entries up to this sequence number. */
    confirmed: z.int().nonnegative().optional(),
    lines: z.custom<readonly string[]>((value) => areLines(value)).optional(),
  }),
  // The version is enforced. The agent does not wait for the disk.
  z.object({ type: z.literal("ack"), ...position, storage: storage.optional() }),
  // Sent when the report differs from the last one.
  z.object({ type: z.literal("storage"), storage }),
  taskProblemsReport,
  warningsReport,
  edgeReport,
  rolloutReport,
  stageReport,
  queryReply,
  z.object({ type: z.literal("nack"), ...position, reasons: z.array(z.string()) }),
]);
export type AgentMessage = Parsed<typeof message>;

export type RevocationsReply = Extract<AgentMessage, { type: "revocations" }>;

export function parseAgentMessage(text: string): Result<AgentMessage, string> {
  if (text.length > AGENT_MESSAGE_BYTES_MAX) return err("message too large");
  const value = tryParseJson(text);
  if (value === undefined) return err("message is not JSON");
  const parsed = message.safeParse(value);
  if (!parsed.success) {
    const issue = parsed.error.issues[0];
    return err(`message field ${issue?.path.join(".") || "type"}: ${issue?.message ?? "invalid"}`);
  }
  return ok(parsed.data.type === "nack" ? clipped(parsed.data) : parsed.data);
}

type Nack = Extract<AgentMessage, { type: "nack" }>;

function clipped(nack: Nack): Nack {
  const reasons = nack.reasons
    .slice(0, NACK_REASONS_MAX)
    .map((reason) => reason.slice(0, NACK_REASON_CHARS_MAX));
  const more = nack.reasons.length - reasons.length;
  return { ...nack, reasons: more > 0 ? [...reasons, `and ${more} more`] : reasons };
}
