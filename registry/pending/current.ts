// Finds the mesh's pending changes, of either kind.

import { pendingIn, pendingStep } from "#registry/adoption/adoption-steps.ts";
import { stagedChange, stagedIn } from "#registry/staging/staged-changes.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { PendingChange } from "./pending-change.ts";

/** One step of an adoption, or up to PENDING_MAX staged changes without a common resource. */
export function pendingOf(state: MeshState): PendingChange[] {
  const host = pendingIn(state.hosts);
  return host ? [pendingStep(host)] : stagedIn(state).map((record) => stagedChange(state, record));
}
