// Closes the descriptors that a dead data thread left open. The runtime closes its own sockets with
// their thread, but ours belong to the process. A leaked listener would keep its share of
// connections (SO_REUSEPORT), and those clients would hang. The thread's epoll set holds exactly
// these descriptors, plus the runtime's own epoll fd.

import { readFileSync } from "node:fs";
import { readLink } from "#agent/io/host-files.ts";
import {
  type Arena,
  mapArena,
  releaseThreadResources,
  type ThreadResources,
} from "#agent/os/sys/ffi.ts";
import {
  AF_UNIX,
  type Libc,
  openLibc,
  SHUT_RD,
  SHUT_RDWR,
  SO_LINGER,
  SOCK_DGRAM,
  SOCK_FLAGS,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";

/** The descriptors of a thread's event loop. */
export interface LoopDescriptors {
  /** Has all of the thread's sockets registered. */
  readonly epoll: number;
  /** Undefined: no io_uring. */
  readonly ring: number | undefined;
}

export interface LeftBehind {
  readonly descriptors: LoopDescriptors;
  readonly resources: ThreadResources;
}

/** Reused, because a process can map only about 150 arenas. */
let memory: Arena | undefined;

/**
 * Resets the connections and closes the listeners of a dead thread. Returns the number of sockets
 * closed.
 */
export function closeLeftBehind({ descriptors, resources }: LeftBehind): number {
  const closed = closeSockets(descriptors);
  releaseThreadResources(resources);
  return closed;
}

/**
 * Other threads may still add sockets to the dead thread's epoll set, by its number (Loop.holdFor).
 * That must fail, and must not reach a new thread's set. So a placeholder keeps the number for a
 * while. Returns the set's new number, or the old one if the process is out of descriptors.
 */
function moveEpoll(libc: Libc, epoll: number): number {
  const placeholder = libc.socket(AF_UNIX, SOCK_DGRAM | SOCK_FLAGS, 0);
  if (placeholder < 0) return epoll;
  const moved = libc.fcntl(epoll, F_DUPFD_CLOEXEC, 0);
  if (moved >= 0) {
    libc.dup3(placeholder, epoll, O_CLOEXEC);
    setTimeout(() => libc.close(epoll), NUMBER_RESERVED_MS).unref();
  }
  libc.close(placeholder);
  return moved < 0 ? epoll : moved;
}

function closeSockets({ epoll: known, ring }: LoopDescriptors): number {
  const libc = openLibc();
  const epoll = moveEpoll(libc, known);
  memory ??= mapArena(4_096);
  memory.words.set([1, 0]); // SO_LINGER with a zero timeout: close() sends a reset
  let closed = 0;
  for (const fd of socketsIn(epoll)) {
    libc.setsockopt(fd, SOL_SOCKET, SO_LINGER, memory.base, 8);
    // Shut down, because the service manager may hold a copy of a listener. A connection gets no
    // FIN, which would make its stream look complete.
    libc.shutdown(fd, isDatagrams(libc, fd, memory) ? SHUT_RDWR : SHUT_RD);
    libc.close(fd);
    closed++;
  }
  libc.close(epoll);
  if (ring !== undefined) libc.close(ring);
  return closed;
}

/**
 * Closes the sockets of a thread that failed to start. It shuts none down, because a predecessor
 * may still accept on its copies.
 */
export function releaseSockets({ epoll }: LoopDescriptors): void {
  for (const fd of socketsIn(epoll)) openLibc().close(fd);
}

function* socketsIn(epoll: number): Generator<number> {
  const entries = readFileSync(`/proc/self/fdinfo/${epoll}`, "utf8");
  for (const [, fd, inodeHex] of entries.matchAll(TARGET))
    if (isOurs(Number(fd), inodeHex)) yield Number(fd);
}

/** Much longer than a transfer between threads can take. */
const NUMBER_RESERVED_MS = 60_000;
const F_DUPFD_CLOEXEC = 1_030;
const O_CLOEXEC = 0o2_000_000;
const SO_TYPE = 3;
const VALUE_AT = 64;
const TARGET = /^tfd: +(\d+) (?:.* ino:([0-9a-f]+))?/gm;

function isDatagrams(libc: Libc, fd: number, { base, words }: Arena): boolean {
  words.set([0, 4], VALUE_AT >> 2);
  libc.getsockopt(fd, SOL_SOCKET, SO_TYPE, base + VALUE_AT, base + VALUE_AT + 4);
  return words[VALUE_AT >> 2] === SOCK_DGRAM;
}

/**
 * An entry outlives its descriptor while a copy is open, as Deno keeps one of its own epoll fd.
 * Another thread's socket may have that number by now. Old kernels do not list the inode.
 */
function isOurs(fd: number, inodeHex: string | undefined): boolean {
  const link = readLink(`/proc/self/fd/${fd}`) ?? ""; // it may have closed with its thread
  const inode = inodeHex === undefined ? "" : `[${Number.parseInt(inodeHex, 16)}]`;
  return link.startsWith(`socket:${inode}`) || link === "anon_inode:inotify";
}
