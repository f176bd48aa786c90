// `meshctl redirect remove` leaves a note for a running agent, which would otherwise take it for another program's doing and restore the rules.
import { closeSync, existsSync, openSync, rmSync } from "node:fs";
import type { HolderPlace } from "./owner-process.ts";

const noteOf = ({ path }: HolderPlace): string => `${path}-removed`;

export function noteRemoval(place: HolderPlace): void {
  try {
    closeSync(openSync(noteOf(place), "wx")); // follows no link that the agent's user may have put there
  } catch {
    // It is there already, or there is no state directory, and then no agent that would restore anything.
  }
}

export const isRemoved = (place: HolderPlace): boolean => existsSync(noteOf(place));

export function forgetRemoval(place: HolderPlace): void {
  try {
    rmSync(noteOf(place), { force: true });
  } catch {
    // At boot, the unit of 0.1.0 may only read the state directory. The rules matter more; the agent deletes the note when it starts.
  }
}
