// One process at a time changes the host's redirect: its agent, that agent's successor or `meshctl redirect`. Otherwise an agent that repairs the
// rules would restore what `meshctl redirect remove` deletes at that moment.
import { dirname } from "node:path";
import { errnoReader, mapArena } from "../os/sys/ffi.ts";
import { EAGAIN, LOCK_EX, LOCK_NB, openLibc, SOCK_FLAGS } from "../os/sys/libc.ts";
import type { GuardOwnerConfig } from "./guard/owner-process.ts";

/** A process that hangs must not keep the operator from removing the redirect. */
const WAITS_MAX_MS = 10_000;
const RETRY_MS = 10;

const openNative = () => ({ libc: openLibc(), errno: errnoReader(), arena: mapArena(4_096) });
let native: ReturnType<typeof openNative> | undefined;

/** Do not nest calls: the inner one would wait for the outer one. */
export async function withRedirectLock<T>(
  guardOwner: GuardOwnerConfig,
  change: () => Promise<T>,
): Promise<T> {
  native ??= openNative();
  const { libc, errno } = native;
  const fd = openDirectory(dirname(guardOwner.path), native);
  const startMs = performance.now();
  // Any other error: a file system without locks.
  while (fd >= 0 && libc.flock(fd, LOCK_EX | LOCK_NB) !== 0 && errno() === EAGAIN) {
    if (performance.now() - startMs > WAITS_MAX_MS) break;
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
  try {
    return await change();
  } finally {
    if (fd >= 0) libc.close(fd); // ends the lock, as the end of the process does
  }
}

/** The state directory itself is locked, because some processes may only read it. Negative: there is none, and then no agent. */
function openDirectory(path: string, { libc, arena }: ReturnType<typeof openNative>): number {
  const bytes = new TextEncoder().encode(`${path}\0`);
  if (bytes.length > arena.bytes.length) return -1;
  arena.bytes.set(bytes);
  return libc.open(arena.base, SOCK_FLAGS); // O_CLOEXEC and O_NONBLOCK have the same values
}
