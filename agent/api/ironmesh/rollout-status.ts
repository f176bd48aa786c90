// Types for Rollout status, agents' rollout reports and the operator's rollout API. No schema is
// loaded here.
import { CHANGE_ACTIONS, type ChangePhase } from "#agent/api/operator/change-phases.ts";
import type { RolloutSpec } from "./rollout.ts";

/** The status of a Rollout, written by the server. A change to the spec restarts the rollout. */
export interface RolloutStatus {
  readonly phase: ChangePhase;
  /** Index into the spec's steps. */
  readonly step: number;
  /** The new version's share of requests, in percent. */
  readonly weight: number;
  /**
   * Wall-clock time at which the step began. Also identifies the step, so that counts from other
   * steps are ignored.
   */
  readonly sinceMs: number;
  /** Human-readable reason for the phase. */
  readonly reason: string;
}

/** The counters of one version in a report. agent/policy/rollout-analysis.ts has their layout. */
export const ROLLOUT_COUNTERS = 94;
export const ROLLOUTS_PER_REPORT_MAX = 256;

/** GET /v1/rollouts */
export interface RolloutsResponse {
  readonly rollouts: readonly RolloutView[];
}
export interface RolloutView extends Omit<RolloutStatus, "step"> {
  /** `NAMESPACE/NAME` */
  readonly name: string;
  readonly from: RolloutSpec["from"];
  readonly to: RolloutSpec["to"];
  /** Figures for the current step, as reported by the connected agents. */
  readonly before: VersionFigures;
  readonly now: VersionFigures;
  /** The reason why the step still waits. */
  readonly waitsFor?: string;
}
export interface VersionFigures {
  readonly requests: number;
  readonly successRatio?: number | undefined;
  readonly p95Ms?: number | undefined;
}

export const ROLLOUT_ACTIONS = ["pause", ...CHANGE_ACTIONS] as const;
/**
 * POST /v1/rollouts/:namespace/:name. Responds with the new RolloutStatus, 404 `not_found` or 409
 * `not_possible`.
 */
export type RolloutAction = (typeof ROLLOUT_ACTIONS)[number];
