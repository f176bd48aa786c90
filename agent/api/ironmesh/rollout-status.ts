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

/**
 * A host's counts for each rollout since the current step began. They are totals, so a server that
 * just started has the same counts as its predecessor.
 */
export interface RolloutReport {
  readonly type: "rollouts";
  readonly rollouts: readonly RolloutFigures[];
}
export interface RolloutFigures {
  /** `NAMESPACE/NAME` */
  readonly name: string;
  /** Identifies the step. See RolloutStatus. */
  readonly sinceMs: number;
  /** The host has stopped sending requests to the new version. */
  readonly isStopped: boolean;
  /**
   * Counters of the old and the new version, in the group layout of
   * agent/policy/canary-analysis.ts.
   */
  readonly before: readonly number[];
  readonly now: readonly number[];
}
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

/**
 * POST /v1/rollouts/:namespace/:name. Responds with the new RolloutStatus, 404 `not_found` or 409
 * `not_possible`.
 */
export interface RolloutRequest {
  readonly action: RolloutAction;
}
export const ROLLOUT_ACTIONS = ["pause", ...CHANGE_ACTIONS] as const;
export type RolloutAction = (typeof ROLLOUT_ACTIONS)[number];
