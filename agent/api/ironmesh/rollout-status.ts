// Where Rollouts stand, and what agents, servers and operators say of them. No schema is loaded here.
import type { RolloutSpec } from "./rollout.ts";

/** Where a Rollout stands. The server writes it, and a change of the spec begins anew. */
export interface RolloutStatus {
  readonly phase: "running" | "paused" | "returned" | "done";
  /** Of the spec's steps. */
  readonly step: number;
  /** The new version's share of requests, in percent. */
  readonly weight: number;
  /** Wall clock. Names the step too: what was counted in another one says nothing of this. */
  readonly sinceMs: number;
  /** Why it is so, for people. */
  readonly reason: string;
}

/** A host's counts of each rollout since its step began. Always totals, so that a server that just started has the same counts as its predecessor. */
export interface RolloutReport {
  readonly type: "rollouts";
  readonly rollouts: readonly RolloutFigures[];
}
export interface RolloutFigures {
  /** `NAMESPACE/NAME` */
  readonly name: string;
  /** As RolloutStatus has it. */
  readonly sinceMs: number;
  /** The host sends nothing to the new version any more. */
  readonly isStopped: boolean;
  /** Both as agent/policy/canary-analysis.ts has a group. */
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
  /** Of the step, as far as connected agents have told. */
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

/** POST /v1/rollouts/:namespace/:name; 404 `not_found`, 409 `not_possible`. Answers with the RolloutStatus that follows. */
export interface RolloutRequest {
  readonly action: RolloutAction;
}
export const ROLLOUT_ACTIONS = ["pause", "promote", "abort"] as const;
export type RolloutAction = (typeof ROLLOUT_ACTIONS)[number];
