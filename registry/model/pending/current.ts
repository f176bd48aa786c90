// Finds the mesh's pending change, of either kind.
import type { MeshState } from "#registry/store/store.ts";
import { pendingIn, pendingStep } from "./adoption-steps.ts";
import type { PendingChange } from "./pending-change.ts";
import { pendingStage, stagedIn } from "./staged-changes.ts";

export function pendingOf(state: MeshState): PendingChange | undefined {
  const [host, staged] = [pendingIn(state.hosts), stagedIn(state)];
  return host ? pendingStep(host) : staged && pendingStage(state, staged);
}
