// Finds out whether an app on this host listens, without a connection that the app could accept.
import type { Loop } from "#agent/os/loop/loop.ts";
import { moreLibc, resetShared } from "#agent/os/loop/shared-socket.ts";
import { connectUnix, endsOf } from "#agent/os/loop/socket.ts";
import { AF_UNIX, errnoName, SOCK_FLAGS, SOCK_STREAM } from "#agent/os/sys/libc.ts";

/**
 * Returns the errno name that a connect() would get, or undefined if the app listens. Linux checks
 * the listener before it rejects a socket that is already connected.
 */
export function probeUnix(loop: Loop, path: string): string | undefined {
  const { arena, at } = loop.scratch;
  if (moreLibc().socketpair(AF_UNIX, SOCK_STREAM | SOCK_FLAGS, 0, arena.base + at) !== 0)
    return errnoName(loop.errno());
  const [fd = -1, peer = -1] = arena.words.subarray(at >> 2);
  const result = connectUnix(loop, path, fd); // always fails, and closes `fd`
  loop.libc.close(peer);
  return result.ok || result.error === "EISCONN" ? undefined : result.error;
}

/**
 * Resets and closes a probe that has connected within connect(), as is usual on one host. The
 * kernel would complete the handshake if the thread took 200 ms to read the event.
 */
export function resetIfConnected(loop: Loop, fd: number): boolean {
  if (endsOf(loop, fd) === undefined) return false;
  resetShared(loop.scratch, fd);
  loop.libc.close(fd);
  return true;
}
