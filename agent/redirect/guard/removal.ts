// A marker file by which `meshctl host redirect remove` informs a running agent. Otherwise the agent
// would treat the removal as drift and restore the rules.
import { closeSync, existsSync, openSync } from "node:fs";
import { rm, stat } from "node:fs/promises";
import { cachedRead, renewCachedReads } from "#agent/os/files/cached-reads.ts";
import type { GuardOwnerConfig } from "./owner-process.ts";

const markerPathOf = ({ path }: GuardOwnerConfig): string => `${path}-removed`;

export function markRemoved(guardOwner: GuardOwnerConfig): void {
  try {
    closeSync(openSync(markerPathOf(guardOwner), "wx")); // follows no symlink that the agent's user may have created
  } catch {
    // The marker exists already, or there is no state directory and so no agent.
  }
}

export function isRemoved(guardOwner: GuardOwnerConfig): boolean {
  const path = markerPathOf(guardOwner);
  return cachedRead(
    path,
    () => existsSync(path),
    () =>
      stat(path).then(
        () => true,
        () => false,
      ),
  );
}

/** Call it with the redirect's lock. */
export async function clearRemovedMark(guardOwner: GuardOwnerConfig): Promise<void> {
  if (!isRemoved(guardOwner)) return; // on a frozen file system, even a failing unlink(2) waits
  try {
    await rm(markerPathOf(guardOwner), { force: true });
    await renewCachedReads();
  } catch {
    // The state directory may be read-only at boot. The rules must still be applied, and the agent
    // deletes the marker when it starts.
  }
}
