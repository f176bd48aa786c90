// An exclusive lock between processes, with flock(2). It locks a directory itself, because some
// processes may only read it.

import { errnoReader, mapArena } from "#agent/os/sys/ffi.ts";
import { EAGAIN, LOCK_EX, LOCK_NB, openLibc, SOCK_FLAGS } from "#agent/os/sys/libc.ts";

const WAITS_MAX_MS = 10_000;
const RETRY_MS = 10;

const openNative = () => ({ libc: openLibc(), errno: errnoReader(), arena: mapArena(4_096) });
let native: ReturnType<typeof openNative> | undefined;

/**
 * Runs `change` under the lock, or without one if the directory is missing. If another process holds
 * the lock for `waitMs`, `onBusy` runs instead, with a message for the operator that names `subject`.
 * Do not nest calls: the inner one would wait for the outer one.
 */
export async function withDirectoryLock<T>(
  { directory, subject }: { readonly directory: string; readonly subject: string },
  change: () => T | Promise<T>,
  onBusy: (reason: string) => T | Promise<T>,
  waitMs = WAITS_MAX_MS,
): Promise<T> {
  native ??= openNative();
  const { libc, errno } = native;
  const fd = openDirectory(directory, native);
  const startMs = performance.now();
  try {
    // Any other error means that the file system has no locks.
    while (fd >= 0 && libc.flock(fd, LOCK_EX | LOCK_NB) !== 0 && errno() === EAGAIN) {
      if (performance.now() - startMs > waitMs)
        return await onBusy(
          `another process is changing ${subject} and has not finished: if it hangs, end it (\`lslocks\` shows the process that locks ${directory})`,
        );
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
    return await change();
  } finally {
    if (fd >= 0) libc.close(fd); // releases the lock, as does the exit of the process
  }
}

function openDirectory(path: string, { libc, arena }: ReturnType<typeof openNative>): number {
  const bytes = new TextEncoder().encode(`${path}\0`);
  if (bytes.length > arena.bytes.length) return -1;
  arena.bytes.set(bytes);
  return libc.open(arena.base, SOCK_FLAGS); // O_CLOEXEC and O_NONBLOCK have the same values
}
