// Finds the urgent byte in a socket's receive queue (tcp(7), RFC 6093). Our sockets have
// SO_OOBINLINE, because the kernel otherwise discards an unread urgent byte when the next arrives.
// recv() stops before that byte, but passes it unnoticed if it begins there.
import { moreLibc, readIoctl, type Scratch } from "#agent/os/loop/shared-socket.ts";
import { EPOLLIN, EPOLLPRI } from "#agent/os/sys/libc.ts";

const SIOCATMARK = 0x8905;

/**
 * Tells what the next recv() begins with. `ordinary` includes the end of the stream and errors.
 * After `nothing`, do not read before the next event, because an urgent byte may arrive first.
 */
export function nextInput(scratch: Scratch, fd: number): "nothing" | "ordinary" | "urgent" {
  const { arena, at } = scratch;
  // struct pollfd, whose flags have the same values as those of epoll.
  arena.words[at >> 2] = fd;
  arena.words[(at >> 2) + 1] = EPOLLIN | EPOLLPRI;
  if (moreLibc().poll(arena.base + at, 1, 0) === 0) return "nothing";
  const events = (arena.words[(at >> 2) + 1] as number) >>> 16;
  const isAtMark = (events & EPOLLPRI) !== 0 && readIoctl(scratch, fd, SIOCATMARK) === 1;
  return isAtMark ? "urgent" : "ordinary";
}
