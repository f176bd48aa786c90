// Types and limits for `meshctl apply --staged` (ADR 130). A staged change is a pending change, like
// a step of `meshctl adopt`, and each of its stages is one of that step's phases.
//
//   baseline --> canary --> all --> committed
//       +----------+---------+--harm, deadline, operator--> reverted
import type { StepPhase } from "#agent/api/session/adoption.ts";

export const STAGE_DEFAULT_MS = 4_000;
export const STAGE_MIN_MS = 2_000;
export const STAGE_MAX_MS = 600_000;
export const STAGE_RANGE = "must be from 2s to 10m";
export const isStageDuration = (ms: number): boolean => ms >= STAGE_MIN_MS && ms <= STAGE_MAX_MS;

export const STATE_OF_PHASE = {
  preparing: "baseline",
  applying: "canary",
  watching: "all",
  confirmed: "committed",
  undone: "reverted",
} as const satisfies Record<StepPhase, string>;
export const STAGES = ["baseline", "canary", "all"] as const;
export type Stage = (typeof STAGES)[number];

/** GET lists StagedChanges. POST to `/ID` takes `{action: "confirm" | "undo"}`. */
export const STAGES_PATH = "/v1/stages";

export interface StagedView {
  readonly id: string;
  readonly by: string;
  readonly state: (typeof STATE_OF_PHASE)[StepPhase];
  /** `KIND NAMESPACE/NAME`. Only the first ones if there are many. */
  readonly resources: readonly string[];
  readonly canaries: readonly string[];
  /** After the end, the first note states its reason. */
  readonly notes: readonly string[];
  /** It was committed although hosts reported harm, because one host or client could have caused that. */
  readonly isHarmSuspected: boolean;
  readonly startedAtMs: number;
  readonly endedAtMs?: number | undefined;
  /** The version in which this state began. `meshctl resource undo` takes that of a committed change. */
  readonly version: number;
  /** Time until servers and agents revert the change. 0 once it has ended. */
  readonly leftMs: number;
}
export interface StagedChanges {
  /** Newest first. */
  readonly changes: readonly StagedView[];
}

export const hasEnded = ({ state }: StagedView): boolean =>
  state === "committed" || state === "reverted";

export const STAGE_EDGES_MAX = 64;

export const OUTCOMES_MAX = 16;
