// Finds the mesh's pending changes, of either kind.

import { pendingWave, waveIn } from "#registry/adoption/adoption-steps.ts";
import { stagedChange, stagedIn } from "#registry/staging/staged-changes.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { PendingChange } from "./pending-change.ts";

/** One wave of an adoption, or up to PENDING_MAX staged changes without a common resource. */
export function pendingOf(state: MeshState): PendingChange[] {
  const wave = pendingWave(waveIn(state.hosts));
  return wave ? [wave] : stagedIn(state).map((record) => stagedChange(state, record));
}
