// Schema of an agent's Rollout report. Every string, list and number is bounded, and unknown fields
// are dropped.

import * as z from "zod";
import { ROLLOUT_COUNTERS, ROLLOUTS_PER_REPORT_MAX } from "#agent/api/ironmesh/rollout-status.ts";
import type { Parsed } from "./parsed.ts";

/** Agents' counters have 32 bits. */
const group = z
  .array(
    z
      .int()
      .min(0)
      .max(2 ** 31),
  )
  .length(ROLLOUT_COUNTERS);

export const rolloutReport = z.object({
  type: z.literal("rollouts"),
  rollouts: z
    .array(
      z.object({
        /** `NAMESPACE/NAME` */
        name: z.string().min(3).max(512),
        /** Identifies the step. See RolloutStatus. */
        sinceMs: z.int().min(0),
        /** The host has stopped sending requests to the new version. */
        isStopped: z.boolean(),
        /**
         * Counters of the old and the new version, in the group layout of
         * agent/policy/rollout-analysis.ts.
         */
        before: group,
        now: group,
      }),
    )
    .max(ROLLOUTS_PER_REPORT_MAX),
});
/**
 * A host's counts for each rollout since the current step began. They are totals, so a server that
 * just started has the same counts as its predecessor.
 */
export type RolloutReport = Parsed<typeof rolloutReport>;

export type RolloutFigures = RolloutReport["rollouts"][number];

const sum = z.object({
  name: z.string(),
  sinceMs: z.int(),
  agents: z.int().min(0),
  stoppedAt: z.string().optional(),
  before: group,
  now: group,
});
/** The sealed message that servers exchange. */
export const serverNote = z.object({ server: z.string(), rollouts: z.array(sum) });
