// The phases, actions and exit codes that staged changes, Rollouts, `adopt` and canary upgrades
// share (docs/design/safe-changes.md). Only a Rollout can pause, or start again.
//
//   running --checks pass, `promote`--> promoted
//      +-----harm, deadline, `abort`--> rolled_back

export type FinalPhase = "promoted" | "rolled_back";
export type ChangePhase = "running" | "paused" | FinalPhase;

export const CHANGE_ACTIONS = ["promote", "abort"] as const;
export type ChangeAction = (typeof CHANGE_ACTIONS)[number];

export const EXIT_ROLLED_BACK = 3;
/** A step of an adoption was promoted without evidence that it works. */
export const EXIT_NOT_VERIFIED = 5;

export const PHASE_HEALTH = {
  running: "ok",
  paused: "degraded",
  promoted: "ok",
  rolled_back: "failing",
} as const satisfies Record<ChangePhase, string>;

export const hasEnded = ({ phase }: { readonly phase: ChangePhase }): boolean =>
  phase === "promoted" || phase === "rolled_back";

/** A staged change or a step of `meshctl adopt`. */
export interface PendingView {
  readonly id: string;
  readonly title: string;
  readonly by: string;
  readonly phase: ChangePhase;
  /** The progress of a running change, such as `canary`. */
  readonly stage?: string | undefined;
  /** Time until servers and agents roll the change back. 0 once it has ended. */
  readonly leftMs: number;
  /** After a rollback, the first note states its reason. */
  readonly notes: readonly string[];
  /** Why this server cannot store the progress of a running change. It will roll it back. */
  readonly storeFault?: string | undefined;
}

export const phaseText = ({ phase, stage, leftMs }: PendingView): string =>
  stage === undefined ? phase : `${phase}: ${stage}, ${Math.ceil(leftMs / 1_000)} s left`;
