// Schema of an agent's status report. Unknown fields are dropped, because the agent may be newer
// than the server.
import * as z from "zod";
import {
  REPORT_CERTIFICATES_MAX,
  REPORT_PROBLEMS_MAX,
  REPORT_TEXT_CHARS_MAX,
  TASK_PROBLEMS_MAX,
} from "#agent/api/session/host-report.ts";

/** The bound also keeps a time within the range of a Date. */
const amount = z.number().min(0).max(1e15);
const word = z.string().max(64);
const text = z.string().max(REPORT_TEXT_CHARS_MAX);

export const hostReport = z.object({
  uptimeSeconds: amount,
  loadAverage: amount,
  cores: amount,
  residentBytes: amount,
  openConnections: amount,
  threads: amount,
  redirect: z.object({ backend: word, mode: word, isApplied: z.boolean() }),
  problems: z.array(text).max(REPORT_PROBLEMS_MAX),
  certificates: z
    .array(z.object({ identity: z.string().max(1_024), notAfterMs: amount }))
    .max(REPORT_CERTIFICATES_MAX),
});

export const taskProblems = z
  .array(z.strictObject({ workload: z.string().max(128), reason: text }))
  .max(TASK_PROBLEMS_MAX)
  .readonly();

export const reportReply = z.strictObject({
  type: z.literal("report"),
  requestId: z.int().nonnegative(),
  result: hostReport.optional(),
  error: text.optional(),
});
