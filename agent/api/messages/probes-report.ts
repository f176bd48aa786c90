// Schema of an agent's reply with the results of its probes, for `meshctl get endpoints`.

import * as z from "zod";
import { REPORT_TEXT_CHARS_MAX, REPORTED_PROBES_MAX } from "#agent/api/session/host-report.ts";
import type { Parsed } from "./parsed.ts";

const name = z.string().max(400);
const reason = z.string().max(REPORT_TEXT_CHARS_MAX);

export const probesReport = z.object({
  /** The readiness probes whose last run has failed, by probeNameOf(). */
  failures: z.array(z.object({ name, reason })).max(REPORTED_PROBES_MAX),
  /** The addresses of the HealthChecks, as this host's clients treat them. */
  checked: z
    .array(z.object({ name, address: name, isFailing: z.boolean(), reason: reason.optional() }))
    .max(REPORTED_PROBES_MAX),
});
export type ProbesReport = Parsed<typeof probesReport>;
