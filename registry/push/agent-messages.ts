// Parses and validates agents' session messages: JSON of bounded size, with no unknown fields and
// no coercion.

import * as z from "zod";
import { RECEIPT_CHARS_MAX } from "#agent/api/session/deltas.ts";
import { isPoolTag } from "#agent/api/session/gossip.ts";
import { areLines, isSummary, type Summary } from "#agent/api/session/revocations.ts";
import { type AgentMessage, STORAGE_PROBLEM_CHARS_MAX } from "#agent/api/session/session.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { decisionReply } from "./decision-message.ts";
import { edgeReport } from "./edge-message.ts";
import { reportReply, taskProblems } from "./report-message.ts";
import { rolloutReport } from "./rollout-message.ts";
import { stageReport } from "./staging/stage-message.ts";
import { tapReply } from "./tap-message.ts";
import { upgradeReply } from "./upgrade-message.ts";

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
const storage = z.strictObject({
  unstoredFrom: z.int().nonnegative().optional(),
  problem: z.string().max(STORAGE_PROBLEM_CHARS_MAX).optional(),
  trustSequence: z.int().nonnegative().optional(),
  certificateNotAfterMs: z.int().nonnegative().optional(),
});
const message = z.discriminatedUnion("type", [
  z.strictObject({
    type: z.literal("hello"),
    agentVersion: z.string().regex(/^[\w.+-]{0,64}$/),
    host: z.string().max(128),
    capabilities: z.array(z.string().max(128)).max(CAPABILITIES_MAX),
    ...position,
    receipt: z.string().max(RECEIPT_CHARS_MAX).optional(),
    chunks: z.array(z.string().length(64)).max(UNITS_KNOWN_MAX),
    features: z.array(z.string().max(64)).max(FEATURES_MAX),
    members: z.strictObject({ list: poolTag, access: poolTag }).optional(),
    revocations: z.custom<Summary>(isSummary).optional(),
    storage: storage.optional(),
  }),
  z.strictObject({
    type: z.literal("revocations"),
    confirmed: z.int().nonnegative().optional(),
    lines: z.custom<readonly string[]>((value) => areLines(value)).optional(),
  }),
  z.strictObject({ type: z.literal("ack"), ...position, storage: storage.optional() }),
  z.strictObject({ type: z.literal("storage"), storage }),
  z.strictObject({ type: z.literal("tasks"), problems: taskProblems }),
  edgeReport,
  reportReply,
  rolloutReport,
  stageReport,
  decisionReply,
  upgradeReply,
  tapReply,
  z.strictObject({
    type: z.literal("calls"),
    requestId: z.int().nonnegative(),
    result: z.unknown().optional(),
  }),
  z.strictObject({ type: z.literal("nack"), ...position, reasons: z.array(z.string()) }),
]);

export function parseAgentMessage(text: string): Result<AgentMessage, string> {
  if (text.length > AGENT_MESSAGE_BYTES_MAX) return err("message too large");
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch {
    return err("message is not JSON");
  }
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
