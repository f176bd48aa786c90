// A lock that lets only one process change the host's redirect: the agent, its successor or
// `meshctl host redirect`. Otherwise an agent that repairs the rules could restore them while `meshctl
// host redirect remove` deletes them. No process installs a new plan without the lock. Only a way back
// (remove, undo) may overrule a process that hangs.

import { dirname } from "node:path";
import { renewCachedReads } from "#agent/os/files/cached-reads.ts";
import { errnoReader, mapArena } from "#agent/os/sys/ffi.ts";
import { EAGAIN, LOCK_EX, LOCK_NB, openLibc, SOCK_FLAGS } from "#agent/os/sys/libc.ts";
import type { GuardOwnerConfig } from "./guard/owner-process.ts";

const WAITS_MAX_MS = 10_000;
const RETRY_MS = 10;

const openNative = () => ({ libc: openLibc(), errno: errnoReader(), arena: mapArena(4_096) });
let native: ReturnType<typeof openNative> | undefined;

/**
 * Runs `change` under the lock. If another process holds it for `waitMs`, `onBusy` runs instead,
 * with a message for the operator. Do not nest calls: the inner one would wait for the outer one.
 */
export async function withRedirectLock<T>(
  guardOwner: GuardOwnerConfig,
  change: () => Promise<T>,
  onBusy: (reason: string) => T | Promise<T>,
  waitMs = WAITS_MAX_MS,
): Promise<T> {
  native ??= openNative();
  const { libc, errno } = native;
  const directory = dirname(guardOwner.path);
  const fd = openDirectory(directory, native);
  const startMs = performance.now();
  try {
    // Any other error means that the file system has no locks.
    while (fd >= 0 && libc.flock(fd, LOCK_EX | LOCK_NB) !== 0 && errno() === EAGAIN) {
      if (performance.now() - startMs > waitMs)
        return await onBusy(
          `another process is changing the redirect and has not finished: if it hangs, end it (\`lslocks\` shows the process that locks ${directory})`,
        );
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
    await renewCachedReads(); // the last holder may have left a marker or an undo record
    return await change();
  } finally {
    if (fd >= 0) libc.close(fd); // releases the lock, as does the exit of the process
  }
}

/**
 * The state directory itself is locked, because some processes may only read it. Returns a negative
 * fd if it is missing; there is then no agent either.
 */
function openDirectory(path: string, { libc, arena }: ReturnType<typeof openNative>): number {
  const bytes = new TextEncoder().encode(`${path}\0`);
  if (bytes.length > arena.bytes.length) return -1;
  arena.bytes.set(bytes);
  return libc.open(arena.base, SOCK_FLAGS); // O_CLOEXEC and O_NONBLOCK have the same values
}
