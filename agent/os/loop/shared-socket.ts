// Ends and inspects connected sockets of which another process may hold a copy. close() then sends
// nothing, so these functions end the connection explicitly.

import type { BytesAtReset } from "#agent/base/net/stream-capabilities.ts";
import type { SocketCounters } from "#agent/contracts/mesh/relay-state.ts";
import { type Arena, openLibrary } from "#agent/os/sys/ffi.ts";
import {
  openLibc,
  SHUT_RDWR,
  SO_LINGER,
  SOL_SOCKET,
  SOL_TCP,
  TCP_INFO,
} from "#agent/os/sys/libc.ts";

/** 2 KiB of an arena for the arguments of a system call. */
export interface Scratch {
  readonly arena: Arena;
  readonly at: number;
}

const open = () =>
  openLibrary("libc.so.6", {
    ioctl: "i32 i32 word at",
    poll: "i32 at word i32",
    socketpair: "i32 i32 i32 i32 at",
  });
let opened: ReturnType<typeof open> | undefined;
/** Loaded on first use, because many agents never need these functions. */
export function moreLibc(): ReturnType<typeof open> {
  opened ??= open();
  return opened;
}

/**
 * While on, the last close() sends a reset, even if the service manager makes it. A normal close
 * would look like a complete stream.
 */
export function setResetByDefault({ arena, at }: Scratch, fd: number, isOn: boolean): void {
  arena.words[at >> 2] = isOn ? 1 : 0;
  arena.words[(at >> 2) + 1] = 0;
  openLibc().setsockopt(fd, SOL_SOCKET, SO_LINGER, arena.base + at, 8);
}

/** Sends FIN after the bytes already written. */
export function endShared(scratch: Scratch, fd: number): void {
  setResetByDefault(scratch, fd, false);
  openLibc().shutdown(fd, SHUT_RDWR);
}

/** Sends a reset: connect(2) with AF_UNSPEC aborts a TCP connection. A unix socket has no reset. */
export function resetShared({ arena, at }: Scratch, fd: number): void {
  const libc = openLibc();
  arena.bytes.fill(0, at, at + 16);
  if (libc.connect(fd, arena.base + at, 16) !== 0) libc.shutdown(fd, SHUT_RDWR);
}

// struct tcp_info (linux/tcp.h), since Linux 4.1; ioctls of tcp(7).
const BYTES_ACKED_AT = 120;
const BYTES_RECEIVED_AT = 128;
const INFO_BYTES_MIN = 136;
/** Since Linux 4.19. */
const BYTES_SENT_AT = 200;
const INFO_BYTES = 208;
const VALUE_AT = 256;
const ESTABLISHED = 1;
const CLOSE = 7;
const CLOSE_WAIT = 8;
const SIOCINQ = 0x541b;
const SIOCOUTQ = 0x5411;
const TRIES_MAX = 100;

/** Returns undefined if this is not a TCP socket, or its sending direction has ended. */
export function readCounters(scratch: Scratch, fd: number): SocketCounters | undefined {
  for (let tries = 0; tries < TRIES_MAX; tries++) {
    const before = readInfo(scratch, fd);
    const [unread, unacked] = [readIoctl(scratch, fd, SIOCINQ), readIoctl(scratch, fd, SIOCOUTQ)];
    const info = readInfo(scratch, fd);
    if (info === undefined || unread < 0 || unacked < 0) return undefined;
    // A packet may arrive between the calls.
    if (before?.received === info.received && before.acked === info.acked)
      return { read: info.received - info.fins - unread, written: info.acked + unacked };
  }
  return undefined;
}

/** For a dialled socket whose connection has ended. Undefined in any other state. */
export function bytesAtClose(scratch: Scratch, fd: number): BytesAtReset | undefined {
  const { arena, at } = scratch;
  if (readState(scratch, fd) !== CLOSE) return undefined;
  const view = new DataView(arena.buffer, at);
  const hasSent = arena.words[(at + VALUE_AT) >> 2] === INFO_BYTES;
  return {
    acked: Number(view.getBigUint64(BYTES_ACKED_AT, true)) - 1, // the SYN counts as a byte
    transmitted: hasSent ? Number(view.getBigUint64(BYTES_SENT_AT, true)) : undefined,
  };
}

/** Returns the TCP state, and leaves the whole tcp_info in the scratch region. */
function readState({ arena, at }: Scratch, fd: number): number | undefined {
  const { words, base, bytes } = arena;
  words[(at + VALUE_AT) >> 2] = INFO_BYTES;
  const got = openLibc().getsockopt(fd, SOL_TCP, TCP_INFO, base + at, base + at + VALUE_AT);
  const length = words[(at + VALUE_AT) >> 2] ?? 0;
  return got === 0 && length >= INFO_BYTES_MIN ? bytes[at] : undefined;
}

/** `fins`: the peer's FIN counts as a received byte. */
function readInfo(scratch: Scratch, fd: number) {
  const { arena, at } = scratch;
  const state = readState(scratch, fd);
  if (state !== ESTABLISHED && state !== CLOSE_WAIT) return undefined;
  const view = new DataView(arena.buffer, at);
  return {
    acked: Number(view.getBigUint64(BYTES_ACKED_AT, true)),
    received: Number(view.getBigUint64(BYTES_RECEIVED_AT, true)),
    fins: state === CLOSE_WAIT ? 1 : 0,
  };
}

/** Bytes written but not yet acknowledged, whether sent or not. Returns -1 if the ioctl fails. */
export const unackedBytes = (scratch: Scratch, fd: number): number =>
  readIoctl(scratch, fd, SIOCOUTQ);

/** Bytes received but not yet read. Returns -1 if the ioctl fails. */
export const unreadBytes = (scratch: Scratch, fd: number): number =>
  readIoctl(scratch, fd, SIOCINQ);

/** Returns the integer that the ioctl reports, or -1 if it fails. */
export function readIoctl({ arena, at }: Scratch, fd: number, request: number): number {
  const got = moreLibc().ioctl(fd, request, arena.base + at + VALUE_AT);
  return got === 0 ? (arena.words[(at + VALUE_AT) >> 2] as number) : -1;
}
