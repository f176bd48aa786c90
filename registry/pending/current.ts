// Finds the mesh's pending change, of either kind.

import { pendingIn, pendingStep } from "#registry/adoption/adoption-steps.ts";
import { pendingStage, stagedIn } from "#registry/staging/staged-changes.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { PendingChange } from "./pending-change.ts";

export function pendingOf(state: MeshState): PendingChange | undefined {
  const [host, staged] = [pendingIn(state.hosts), stagedIn(state)];
  return host ? pendingStep(host) : staged && pendingStage(state, staged);
}
