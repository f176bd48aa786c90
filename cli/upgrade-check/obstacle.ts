// The input and the findings of a check before an upgrade.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import type { Programs, StoredState } from "#cli/options/programs.ts";

/** A host on which the previous release's agent still runs. */
export interface HostBeforeUpgrade extends StoredState {
  readonly options: AgentOptions;
  readonly programs: Programs;
}

export interface Obstacle {
  /** The call that this release would deny, or a feature that this host lacks. */
  readonly problem: string;
  /** The step to take before the upgrade. It may have several lines, such as a policy. */
  readonly remedy: string;
  /** The new agent cannot work, so no confirmation helps. */
  readonly isFatal?: true;
}

export type UpgradeCheck = (host: HostBeforeUpgrade) => Promise<readonly Obstacle[]>;
