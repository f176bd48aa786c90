// Opens the main thread's listening sockets through libc, so that their fds are known. The runtime
// does not expose fds, and it unlinks a unix socket that it opened, even if a successor now owns
// it.
import { chmodSync, mkdirSync, readdirSync, rmSync } from "node:fs";
import { dirname } from "node:path";
import { err, ok, type Result } from "#agent/base/result.ts";
import { SMALL_MSS } from "#agent/contracts/mesh/small-mss.ts";
import { addressBytes, readAddress, readPort, writeSockaddr } from "#agent/os/loop/address.ts";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import type { Scratch } from "#agent/os/loop/shared-socket.ts";
import { type Arena, errnoReader, mapArena } from "#agent/os/sys/ffi.ts";
import {
  AF_INET,
  AF_INET6,
  errnoName,
  IPV6_V6ONLY,
  type Libc,
  openLibc,
  SHUT_RDWR,
  SO_REUSEADDR,
  SO_REUSEPORT,
  SOCK_FLAGS,
  SOCK_STREAM,
  SOL_IPV6,
  SOL_SOCKET,
  SOL_TCP,
  TCP_MAXSEG,
} from "#agent/os/sys/libc.ts";

const AF_UNIX = 1;
/** Size of sun_path, including the terminating zero (unix(7)). */
const PATH_BYTES_MAX = 108;
export const BACKLOG = 128;
const VALUE_AT = 256;

/** One page, for sockaddrs. */
let memory: Arena | undefined;

/** Argument memory for the main thread, which has no Loop. */
export function mainScratch(): Scratch {
  memory ??= mapArena(4_096);
  return { arena: memory, at: 0 };
}

/**
 * Listens on a unix socket with mode 0660, so that only its owner and group can connect. Throws on
 * failure.
 */
export function listenLocally(path: string): number {
  mkdirSync(dirname(path), { recursive: true, mode: 0o755 });
  rmSync(path, { force: true }); // left by an agent that was killed
  const before = process.umask(0o117);
  let opened: Result<number, string>;
  try {
    opened = openUnixSocket(path);
  } finally {
    process.umask(before);
  }
  if (!opened.ok) throw new Error(`cannot listen on ${path}: ${opened.error}`);
  chmodSync(path, 0o660);
  return opened.value;
}

/** Throws CannotListen when the port is taken. */
export function listenOn(address: string, port: number, isShared = false): number {
  const opened = openTcpSocket(address, port, isShared);
  if (!opened.ok) throw new CannotListen(address, port, opened.error);
  return opened.value;
}

/**
 * Returns `fd` if it listens on this address, and otherwise a new listener. `fd` stays open, so the
 * two share their port during the bind: one of them may have a wildcard address. Throws CannotListen.
 */
export function moveListener(fd: number, address: string, port: number): number {
  const bound = boundAddress(fd);
  if (bound?.port === port && addressBytes(bound.address).join() === addressBytes(address).join())
    return fd;
  setPortShared(fd, true);
  try {
    const moved = listenOn(address, port, bound?.port === port);
    setPortShared(moved, false);
    return moved;
  } finally {
    setPortShared(fd, false);
  }
}

function setPortShared(fd: number, isShared: boolean): void {
  const { base, words } = mainScratch().arena;
  words[VALUE_AT >> 2] = Number(isShared);
  openLibc().setsockopt(fd, SOL_SOCKET, SO_REUSEPORT, base + VALUE_AT, 4);
}

/** Undefined unless it is an IP socket. */
export function boundAddress(fd: number): { address: string; port: number } | undefined {
  const name = readSockaddr(fd);
  if (name[0] !== AF_INET && name[0] !== AF_INET6) return undefined;
  return { address: readAddress(name, 0), port: readPort(name, 0) };
}

/** The path of a unix socket. */
export function boundPath(fd: number): string {
  const name = readSockaddr(fd);
  return Buffer.from(name.subarray(2, name.indexOf(0, 2))).toString();
}

/** The result is valid until the next call in this file. */
function readSockaddr(fd: number): Uint8Array {
  const { base, bytes, words } = mainScratch().arena;
  bytes.fill(0, 0, VALUE_AT);
  words[VALUE_AT >> 2] = 2 + PATH_BYTES_MAX;
  openLibc().getsockname(fd, base, base + VALUE_AT);
  return bytes;
}

/**
 * Limits a TCP listener's connections to SMALL_MSS in both directions, so that they pass a path MTU
 * black hole. It is meant for control traffic, which has short timeouts and little volume.
 */
export function clampMss(fd: number): void {
  memory ??= mapArena(4_096);
  memory.words[VALUE_AT >> 2] = SMALL_MSS;
  openLibc().setsockopt(fd, SOL_TCP, TCP_MAXSEG, memory.base + VALUE_AT, 4);
}

/** Like clampMss(), for a listener that the runtime opened. Deno does not expose its descriptor. */
export function clampMssOfPort(port: number): void {
  for (const fd of readdirSync("/proc/self/fd").map(Number))
    if (boundAddress(fd)?.port === port) clampMss(fd);
}

/** Shuts a listener down for every process that has a copy, and closes our descriptor. */
export function endListener(libc: Libc, fd: number): void {
  libc.shutdown(fd, SHUT_RDWR); // for a datagram socket, the manager sees EPOLLHUP only if both directions are shut down
  libc.close(fd);
}

/** Closes only our descriptor. A successor's copy keeps listening. */
export function closeListener(fd: number): void {
  openLibc().close(fd);
}

/** Unless `isShared`, a port that another process uses is an error. */
function openTcpSocket(address: string, port: number, isShared: boolean): Result<number, string> {
  memory ??= mapArena(4_096);
  const length = writeSockaddr(memory.bytes, 0, address, port);
  if (length === 0) return err(`${address} is not an IP address`);
  return open(memory, length === 16 ? AF_INET : AF_INET6, length, isShared);
}

/** The path must not exist. */
function openUnixSocket(path: string): Result<number, string> {
  memory ??= mapArena(4_096);
  const bytes = new TextEncoder().encode(path);
  if (bytes.length >= PATH_BYTES_MAX) {
    return err(`the path of a unix socket must be shorter than ${PATH_BYTES_MAX} bytes`);
  }
  memory.bytes.fill(0, 0, 2 + PATH_BYTES_MAX);
  memory.bytes[0] = AF_UNIX;
  memory.bytes.set(bytes, 2);
  return open(memory, AF_UNIX, 2 + bytes.length + 1);
}

function open(
  { base, words }: Arena,
  family: number,
  length: number,
  isShared = false,
): Result<number, string> {
  const libc = openLibc();
  const errno = errnoReader();
  const fd = libc.socket(family, SOCK_STREAM | SOCK_FLAGS, 0);
  if (fd < 0) return err(errnoName(errno()));
  words[VALUE_AT >> 2] = 1;
  libc.setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, base + VALUE_AT, 4);
  if (family === AF_INET6) libc.setsockopt(fd, SOL_IPV6, IPV6_V6ONLY, base + VALUE_AT, 4);
  if (isShared) setPortShared(fd, true);
  if (libc.bind(fd, base, length) === 0 && libc.listen(fd, BACKLOG) === 0) return ok(fd);
  const reason = errnoName(errno());
  libc.close(fd);
  return err(reason);
}
