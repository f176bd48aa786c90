// Types and limits for the stages of `meshctl apply` (ADR 130). A staged change is a pending change,
// like a step of `meshctl adopt`, and each of its stages is one of that step's phases.
//
//   baseline --> canary --> all --> promoted
//       +----------+---------+--harm, no evidence, deadline, operator--> rolled_back

import type { PendingView } from "#agent/api/operator/change-phases.ts";
import type { PendingStep } from "#agent/api/session/adoption.ts";

export const STAGE_DEFAULT_MS = 4_000;
export const STAGE_MIN_MS = 2_000;
export const STAGE_MAX_MS = 600_000;
/** Changes that may be pending at once. Servers build the configuration for each combination of them. */
export const PENDING_MAX = 3;
export const STAGE_RANGE = "must be from 2s to 10m";
export const isStageDuration = (ms: number): boolean => ms >= STAGE_MIN_MS && ms <= STAGE_MAX_MS;

export const STAGE_OF_PHASE = {
  preparing: "baseline",
  applying: "canary",
  watching: "all",
} as const satisfies Record<PendingStep["phase"], Stage>;
export const STAGES = ["baseline", "canary", "all"] as const;
export type Stage = (typeof STAGES)[number];

/** Begins each note about missing evidence. */
export const NOT_VERIFIED = "not verified: ";
/** Begins each note about failures that are too few for certainty. No confirmation accepts them. */
export const POSSIBLE_HARM = "possible harm: ";

/** GET lists StagedChanges. POST to `/ID` takes `{action: ChangeAction}`. */
export const STAGES_PATH = "/v1/stages";

export interface StagedView extends PendingView {
  /** `KIND NAMESPACE/NAME`. Only the first ones if there are many. */
  readonly resources: readonly string[];
  readonly canaries: readonly string[];
  readonly startedAtMs: number;
  readonly endedAtMs?: number | undefined;
  /** The version in which this stage or phase began. `meshctl resource undo` takes that of a promoted change. */
  readonly version: number;
}
export interface StagedChanges {
  /** Newest first. */
  readonly changes: readonly StagedView[];
}

export const STAGE_EDGES_MAX = 64;

export const OUTCOMES_MAX = 16;

export const OUTAGES_MAX = 8;
export const PROBES_MAX = 200;
