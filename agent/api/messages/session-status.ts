// Schema of the part of a host's status that servers exchange (docs/design/config-server.md).
import * as z from "zod";
import { STORAGE_PROBLEM_CHARS_MAX } from "#agent/api/session/session.ts";
import { NACK_REASON_CHARS_MAX, NACK_REASONS_MAX } from "./agent-messages.ts";
import { taskProblemsReport, warningsReport } from "./host-report.ts";
import type { Parsed } from "./parsed.ts";

export const wallTime = z.number().min(0).max(1e15);
const version = z.int().nonnegative();
const seenAt = z.object({ address: z.string().max(64), sinceMs: wallTime });
export type SeenAt = Parsed<typeof seenAt>;

const reasons = z.array(z.string().max(NACK_REASON_CHARS_MAX)).max(NACK_REASONS_MAX + 1);
const text = z.string().max(1_024);

/** The facts that only the server with a host's session has. */
export const sessionStatus = z.object({
  agentVersion: z.string().max(64).optional(),
  ackedVersion: version.optional(),
  /** Versions from this number on are enforced, but may be missing on the host's disk. */
  unstoredFrom: version.optional(),
  /** Why the agent cannot write its state. Absent: no write is failing. */
  storageProblem: z.string().max(STORAGE_PROBLEM_CHARS_MAX).optional(),
  /** As its agent reports them. Another server passes on only the first ten. */
  taskProblems: taskProblemsReport.shape.problems.optional(),
  /** As its agent reports them, outages first. Absent: none. */
  warnings: warningsReport.shape.warnings.optional(),
  /** Why the agent rejected the latest version it was sent. */
  nack: z.object({ version, reasons: reasons }).optional(),
  certificateExpiresAtMs: wallTime.optional(),
  /** The first expiry among the certificates of the host and its workloads, in Unix milliseconds. */
  firstExpiryMs: wallTime.optional(),
  /**
   * Resources that the host runs in a stricter, fail-closed form, because its agent cannot enforce
   * them fully. Absent: none.
   */
  failClosed: z
    .array(z.object({ document: text, unknown: z.array(text) }))

    .optional(),
  /**
   * Clones: other machines that presented this host's certificate and were rejected, latest last.
   */
  copies: z.array(seenAt).max(16).optional(),
  /**
   * The latest address of a host whose address keeps changing. `address` is not updated meanwhile.
   */
  flappingAddress: seenAt.optional(),
});
export type SessionStatus = Parsed<typeof sessionStatus>;
