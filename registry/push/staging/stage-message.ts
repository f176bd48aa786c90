// Schema of an agent's report about a staged change. Every string, list and number is bounded. Names
// appear in sentences for operators, so they contain no spaces or control characters.
import * as z from "zod";
import { OUTCOMES_MAX, STAGE_EDGES_MAX } from "#agent/api/staging/stage-report.ts";
import { STAGES } from "#agent/api/staging/staged-change.ts";

const count = z.number().min(0).max(1e12);
const name = z.string().regex(/^[!-~]{0,512}$/);
const outcome = z.string().regex(/^(?:\d{3}|reset|slow|to [!-~]{0,253})$/);
const counts = z.strictObject({
  calls: count,
  outcomes: z
    .record(outcome, z.tuple([count, count]))
    .refine((all) => Object.keys(all).length <= OUTCOMES_MAX),
});
const edge = z.strictObject({
  reporter: z.enum(["source", "destination"]),
  workload: name,
  caller: name,
  service: name,
  counts: z.partialRecord(z.enum(STAGES), counts),
});

export const stageReport = z.strictObject({
  type: z.literal("stage"),
  id: z.string().max(64),
  overMs: z.partialRecord(z.enum(STAGES), count),
  edges: z.array(edge).max(STAGE_EDGES_MAX),
});
