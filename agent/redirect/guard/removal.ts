// A marker file by which `meshctl host redirect remove` informs a running agent. Otherwise the agent
// would treat the removal as drift and restore the rules.
import { closeSync, existsSync, openSync, rmSync } from "node:fs";
import type { GuardOwnerConfig } from "./owner-process.ts";

const markerPathOf = ({ path }: GuardOwnerConfig): string => `${path}-removed`;

export function markRemoved(guardOwner: GuardOwnerConfig): void {
  try {
    closeSync(openSync(markerPathOf(guardOwner), "wx")); // follows no symlink that the agent's user may have created
  } catch {
    // The marker exists already, or there is no state directory and so no agent.
  }
}

export const isRemoved = (guardOwner: GuardOwnerConfig): boolean =>
  existsSync(markerPathOf(guardOwner));

export function clearRemovedMark(guardOwner: GuardOwnerConfig): void {
  try {
    rmSync(markerPathOf(guardOwner), { force: true });
  } catch {
    // The state directory may be read-only at boot. The rules must still be applied, and the agent
    // deletes the marker when it starts.
  }
}
