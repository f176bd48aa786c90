// A lock that lets only one process change the host's redirect: the agent, its successor or
// `meshctl host redirect`. Otherwise an agent that repairs the rules could restore them while `meshctl
// host redirect remove` deletes them. No process installs a new plan without the lock. Only a way back
// (remove, undo) may overrule a process that hangs.

import { dirname } from "node:path";
import { renewCachedReads } from "#agent/os/files/cached-reads.ts";
import { withDirectoryLock } from "#agent/os/files/directory-lock.ts";
import type { GuardOwnerConfig } from "./guard/owner-process.ts";

/** See withDirectoryLock(). Without a state directory there is no agent either. */
export function withRedirectLock<T>(
  guardOwner: GuardOwnerConfig,
  change: () => Promise<T>,
  onBusy: (reason: string) => T | Promise<T>,
  waitMs?: number,
): Promise<T> {
  const lock = { directory: dirname(guardOwner.path), subject: "the redirect" };
  // The last holder may have left a marker or an undo record.
  return withDirectoryLock(lock, () => renewCachedReads().then(change), onBusy, waitMs);
}
