// Schema of an agent's status report. Unknown fields are dropped, because the agent may be newer
// than the server.

import * as z from "zod";
import { WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import {
  REPORT_CERTIFICATES_MAX,
  REPORT_PROBLEMS_MAX,
  REPORT_TEXT_CHARS_MAX,
  UNREACHABLE_PEERS_MAX,
  WARNINGS_MAX,
} from "#agent/api/session/host-report.ts";
import { FAULT_WORD } from "#agent/contracts/health/call-fault.ts";
import type { Parsed } from "./parsed.ts";

/** The bound also keeps a time within the range of a Date. */
const amount = z.number().min(0).max(1e15);
const word = z.string().max(64);
const text = z.string().max(REPORT_TEXT_CHARS_MAX);

export const hostReport = z.object({
  uptimeSeconds: amount,
  /** The host's one-minute load average. */
  loadAverage: amount,
  cores: amount,
  /** The agent's resident memory. */
  residentBytes: amount,
  openConnections: amount,
  threads: amount,
  /** `backend` is `none` if the agent was started without a redirect. */
  redirect: z.object({ backend: word, mode: word, isApplied: z.boolean() }),
  /** Those of the redirect, as `meshctl status --agent` prints them. */
  problems: z.array(text).max(REPORT_PROBLEMS_MAX),
  /** The certificates in use. */
  certificates: z
    .array(
      z.object({
        identity: z.string().max(1_024),
        issuedAtMs: amount.optional(),
        notAfterMs: amount,
      }),
    )
    .max(REPORT_CERTIFICATES_MAX),
});
/** Self-reported data, which the server cannot verify. */
export type HostReport = Parsed<typeof hostReport>;

export const taskProblemsReport = z.object({
  type: z.literal("tasks"),
  /** `workload` is `NAMESPACE/NAME`. */
  problems: z
    .array(z.object({ workload: z.string().max(128), reason: text }))
    .max(WORKLOADS_PER_HOST_MAX),
});
/** The host's tasks that the redirect cannot match. It replaces the session's previous report. */
export type TaskProblemsReport = Parsed<typeof taskProblemsReport>;

export const warningsReport = z.object({
  type: z.literal("warnings"),
  /** See AgentWarning. A newer agent may have more codes. */
  warnings: z
    .array(
      z.object({
        code: word,
        unavailable: text.optional(),
        /** With `unavailable`: when the agent's process first reported it, in Unix milliseconds. */
        sinceMs: z.int().min(0).optional(),
        message: text,
        hint: text,
        peers: z
          .array(z.object({ host: z.string().max(253), error: z.string().regex(FAULT_WORD) }))
          .max(UNREACHABLE_PEERS_MAX)
          .readonly()
          .optional(),
      }),
    )
    .max(WARNINGS_MAX),
});
/** The agent's current warnings. It replaces the session's previous report. */
export type WarningsReport = Parsed<typeof warningsReport>;
