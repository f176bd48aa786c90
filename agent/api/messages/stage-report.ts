// Schema of an agent's report about a staged change. Every string, list and number is bounded. Names
// appear in sentences for operators, so they contain no spaces or control characters.

import * as z from "zod";
import { OUTCOMES_MAX, STAGE_EDGES_MAX, STAGES } from "#agent/api/staging/staged-change.ts";
import type { Parsed } from "./parsed.ts";

const count = z.number().min(0).max(1e12);
const name = z.string().regex(/^[!-~]{0,512}$/);
const outcome = z.string().regex(/^(?:\d{3}|reset|slow|to [!-~]{0,253})$/);
const counts = z.strictObject({
  /** Requests, connections and UDP flows. */
  calls: count,
  /** `samples` is the number of sample intervals in which the outcome occurred. */
  outcomes: z
    .record(outcome, z.tuple([count, count]))
    .refine((all) => Object.keys(all).length <= OUTCOMES_MAX),
});
export type StageCounts = Parsed<typeof counts>;

const edge = z.strictObject({
  reporter: z.enum(["source", "destination"]),
  /** The workload at the reporter's end. */
  workload: name,
  /** SPIFFE ID, or UNKNOWN. */
  caller: name,
  service: name,
  counts: z.partialRecord(z.enum(STAGES), counts),
});
export type StageEdge = Parsed<typeof edge>;

export type EdgeName = Omit<StageEdge, "counts">;

export const stageReport = z.strictObject({
  type: z.literal("stage"),
  id: z.string().max(64),
  /** How long the host has counted in each stage. */
  overMs: z.partialRecord(z.enum(STAGES), count),
  edges: z.array(edge).max(STAGE_EDGES_MAX),
});
/** Counts are totals for each stage, so one report is enough for a server that has just started. */
export type StageReport = Parsed<typeof stageReport>;
