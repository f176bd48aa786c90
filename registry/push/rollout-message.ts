// Schema of an agent's Rollout report. Every string, list and number is bounded, and unknown fields
// are rejected.
import * as z from "zod";
import { ROLLOUTS_PER_REPORT_MAX } from "#agent/api/ironmesh/rollout-status.ts";
import { GROUP_SIZE } from "#agent/policy/canary-analysis.ts";

/** Agents' counters have 32 bits. */
const group = z
  .array(
    z
      .int()
      .min(0)
      .max(2 ** 31),
  )
  .length(GROUP_SIZE);

export const rolloutReport = z.strictObject({
  type: z.literal("rollouts"),
  rollouts: z
    .array(
      z.strictObject({
        name: z.string().min(3).max(512),
        sinceMs: z.int().min(0),
        isStopped: z.boolean(),
        before: group,
        now: group,
      }),
    )
    .max(ROLLOUTS_PER_REPORT_MAX),
});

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
