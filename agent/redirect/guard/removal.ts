// `meshctl redirect remove` leaves a note for a running agent, which would otherwise take it for another program's doing and restore the rules.
import { closeSync, existsSync, openSync, rmSync } from "node:fs";
import type { GuardOwnerConfig } from "./owner-process.ts";

const markerPathOf = ({ path }: GuardOwnerConfig): string => `${path}-removed`;

export function markRemoved(guardOwner: GuardOwnerConfig): void {
  try {
    closeSync(openSync(markerPathOf(guardOwner), "wx")); // follows no link that the agent's user may have put there
  } catch {
    // It is there already, or there is no state directory, and then no agent that would restore anything.
  }
}

export const isRemoved = (guardOwner: GuardOwnerConfig): boolean =>
  existsSync(markerPathOf(guardOwner));

export function clearRemovedMark(guardOwner: GuardOwnerConfig): void {
  try {
    rmSync(markerPathOf(guardOwner), { force: true });
  } catch {
    // At boot, the unit of 0.1.0 may only read the state directory. The rules matter more; the agent deletes the note when it starts.
  }
}
