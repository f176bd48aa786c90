// Thin libc wrappers that open, configure and query sockets, using the loop's arena. Failures are
// errno names. Streams are in agent/os/tcp/tcp.ts.

import { isLoopback } from "#agent/base/net/ip-text.ts";
import {
  KEEPALIVE_DEFAULTS,
  type KeepaliveTimes,
  type OriginalDestination,
  type PlainTarget,
} from "#agent/base/net/net.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import {
  AF_INET,
  AF_INET6,
  EINPROGRESS,
  errnoName,
  IP_BIND_ADDRESS_NO_PORT,
  IP_MTU,
  IP_TRANSPARENT,
  IPV6_MTU,
  IPV6_TRANSPARENT,
  IPV6_V6ONLY,
  SO_ATTACH_FILTER,
  SO_BINDTODEVICE,
  SO_ERROR,
  SO_KEEPALIVE,
  SO_LINGER,
  SO_MARK,
  SO_OOBINLINE,
  SO_ORIGINAL_DST,
  SO_REUSEADDR,
  SO_REUSEPORT,
  SO_SNDBUFFORCE,
  SOCK_DGRAM,
  SOCK_FLAGS,
  SOCK_STREAM,
  SOL_IP,
  SOL_IPV6,
  SOL_SOCKET,
  SOL_TCP,
  TCP_CONGESTION,
  TCP_KEEPCNT,
  TCP_KEEPIDLE,
  TCP_KEEPINTVL,
  TCP_MAXSEG,
  TCP_NODELAY,
  TCP_NOTSENT_LOWAT,
  TCP_QUICKACK,
  TCP_USER_TIMEOUT,
} from "#agent/os/sys/libc.ts";
import { APP_MARK, PROBE_BIT } from "#agent/os/sys/marks.ts";
import { isReservedFd, unlessReserved } from "#agent/os/sys/reserved-fds.ts";
import { readAddress, readPort, SOCKADDR_BYTES, writeSockaddr } from "./address.ts";
import { ARGUMENTS_AT, type Loop } from "./loop.ts";

const SOCKADDR_AT = ARGUMENTS_AT;
const LENGTH_AT = ARGUMENTS_AT + 64;
const VALUE_AT = ARGUMENTS_AT + 128;
/** Connections wait here while all threads are busy; the kernel caps it at net.core.somaxconn. */
export const BACKLOG = 4096;

export function setOption(
  loop: Loop,
  fd: number,
  level: number,
  name: number,
  value: number,
): number {
  loop.arena.words[VALUE_AT >> 2] = value;
  return loop.libc.setsockopt(fd, level, name, loop.at(VALUE_AT), 4);
}

/** Returns 0 if the call fails. */
export function getOption(loop: Loop, fd: number, level: number, name: number): number {
  loop.arena.words[LENGTH_AT >> 2] = 4;
  const result = loop.libc.getsockopt(fd, level, name, loop.at(VALUE_AT), loop.at(LENGTH_AT));
  return result === 0 ? (loop.arena.words[VALUE_AT >> 2] as number) : 0;
}

const SO_COOKIE = 57;

/** A number that the kernel gives to no other socket, or 0 if `fd` is not an open socket. */
export function socketCookie(loop: Loop, fd: number): number {
  const { words } = loop.arena;
  words[LENGTH_AT >> 2] = 8;
  if (loop.libc.getsockopt(fd, SOL_SOCKET, SO_COOKIE, loop.at(VALUE_AT), loop.at(LENGTH_AT)) !== 0)
    return 0;
  const word = VALUE_AT >> 2;
  return ((words[word] as number) >>> 0) + (words[word + 1] as number) * 2 ** 32;
}

/** An instruction of classic BPF (struct sock_filter). */
export type BpfInstruction = readonly [
  code: number,
  ifTrue: number,
  ifFalse: number,
  operand: number,
];

/** Replaces the socket's filter. On a TCP socket, newer kernels need CAP_NET_ADMIN for that. */
export function attachFilter(loop: Loop, fd: number, program: readonly BpfInstruction[]): boolean {
  const { words, bytes } = loop.arena;
  program.forEach(([code, ifTrue, ifFalse, operand], i) => {
    const at = VALUE_AT + i * 8;
    bytes.set([code, 0, ifTrue, ifFalse], at);
    words[(at >> 2) + 1] = operand;
  });
  words.set([program.length, 0, loop.at(VALUE_AT), 0], ARGUMENTS_AT >> 2); // struct sock_fprog
  return loop.libc.setsockopt(fd, SOL_SOCKET, SO_ATTACH_FILTER, loop.at(ARGUMENTS_AT), 16) === 0;
}

/** Lets the socket use a non-local address (IP_TRANSPARENT). */
export const setTransparent = (loop: Loop, fd: number, isIpv6: boolean): boolean =>
  setOption(loop, fd, isIpv6 ? SOL_IPV6 : SOL_IP, isIpv6 ? IPV6_TRANSPARENT : IP_TRANSPARENT, 1) ===
  0;

/** See agent/os/tcp/urgent-data.ts. Accepted sockets inherit it. */
export function setUrgentInline(loop: Loop, fd: number): void {
  setOption(loop, fd, SOL_SOCKET, SO_OOBINLINE, 1);
}

export function setNoDelay(loop: Loop, fd: number): void {
  setOption(loop, fd, SOL_TCP, TCP_NODELAY, 1);
}

/**
 * For a connection between agents. It ends after `userTimeoutMs` of silence. Probes each second reveal
 * silence (agent/os/tls/silence-watch.ts) and reboots much earlier.
 */
export function setLiveness(loop: Loop, fd: number, userTimeoutMs: number): void {
  setOption(loop, fd, SOL_SOCKET, SO_KEEPALIVE, 1);
  setOption(loop, fd, SOL_TCP, TCP_KEEPIDLE, 1);
  setOption(loop, fd, SOL_TCP, TCP_KEEPINTVL, 1);
  setOption(loop, fd, SOL_TCP, TCP_USER_TIMEOUT, userTimeoutMs); // overrides TCP_KEEPCNT
}

/** Makes a blocked socket writable. Needs CAP_NET_ADMIN. */
export function liftSendLimit(loop: Loop, fd: number): void {
  setOption(loop, fd, SOL_TCP, TCP_NOTSENT_LOWAT, 1 << 29);
  setOption(loop, fd, SOL_SOCKET, SO_SNDBUFFORCE, 1 << 29);
}

/** close() will send RST. */
export function setResetOnClose(loop: Loop, fd: number): void {
  loop.arena.words[VALUE_AT >> 2] = 1;
  loop.arena.words[(VALUE_AT >> 2) + 1] = 0;
  loop.libc.setsockopt(fd, SOL_SOCKET, SO_LINGER, loop.at(VALUE_AT), 8);
}

/**
 * Conntrack drops an idle connection, and with it the redirect, after five days or the configured
 * timeout. Rare probes prevent that. They fail if the client's address has left this host.
 */
const LOCAL_CLIENT_KEEPALIVE = { idleSeconds: 300, intervalSeconds: 300, probes: 2 };

/** Enables TCP keepalive. Absent fields use the mesh-wide setting, and then the defaults. */
export function setProbes(loop: Loop, fd: number, own?: KeepaliveTimes): void {
  const times = { ...KEEPALIVE_DEFAULTS, ...loop.keepalive, ...own };
  setOption(loop, fd, SOL_SOCKET, SO_KEEPALIVE, 1);
  setOption(loop, fd, SOL_TCP, TCP_KEEPIDLE, times.idleSeconds);
  setOption(loop, fd, SOL_TCP, TCP_KEEPINTVL, times.intervalSeconds);
  setOption(loop, fd, SOL_TCP, TCP_KEEPCNT, times.probes);
}

/** In bytes. With the kernel's overhead, a segment still counts as 8 KiB. */
const LOCAL_MSS = 7_168;
/** The bytes of "reno" as a little-endian integer. Every kernel has that algorithm. */
const RENO = 0x6f6e_6572;

/**
 * For a socket whose peer is a local program. Linux sizes that program's send buffer by the segments,
 * so loopback's 64 KiB would let each stalled transfer hold 4 MiB. BBR would pace the smaller segments
 * with timers. The redirect's routes select Reno for the program's end.
 */
function tuneForLocalPeer(loop: Loop, fd: number): void {
  setOption(loop, fd, SOL_TCP, TCP_MAXSEG, LOCAL_MSS);
  setOption(loop, fd, SOL_TCP, TCP_CONGESTION, RENO);
}

/** Opens a listening TCP socket shared by all threads (SO_REUSEPORT). `::` also accepts IPv4. */
export function listenTcp(loop: Loop, address: string, port: number): Result<number, string> {
  const length = writeSockaddr(loop.arena.bytes, SOCKADDR_AT, address, port);
  if (length === 0) return err(`${address} is not an IP address`);
  const fd = loop.libc.socket(length === 16 ? AF_INET : AF_INET6, SOCK_STREAM | SOCK_FLAGS, 0);
  if (fd < 0) return err(errnoName(loop.errno()));
  setOption(loop, fd, SOL_SOCKET, SO_REUSEADDR, 1);
  setOption(loop, fd, SOL_SOCKET, SO_REUSEPORT, 1);
  // Accepted sockets inherit this, so the defaults cost them no system call.
  setProbes(loop, fd, isLoopback(address) ? LOCAL_CLIENT_KEEPALIVE : KEEPALIVE_DEFAULTS);
  if (isLoopback(address)) tuneForLocalPeer(loop, fd);
  if (length === 28) setOption(loop, fd, SOL_IPV6, IPV6_V6ONLY, address === "::" ? 0 : 1);
  const isUp =
    loop.libc.bind(fd, loop.at(SOCKADDR_AT), length) === 0 && loop.libc.listen(fd, BACKLOG) === 0;
  if (isUp) return ok(fd);
  const reason = errnoName(loop.errno());
  loop.libc.close(fd);
  return err(reason);
}

/** The source of a dialled socket. */
export interface DialFrom {
  /** The listener has SO_BINDTODEVICE, so it would refuse a socket that is bound to lo. */
  readonly isToDevice?: boolean;
  readonly address: string;
  /** 0 and undefined: any. */
  readonly port?: number;
  /** See connectFrom(). */
  readonly isPrivileged?: boolean;
  /**
   * The address is not this host's. Packets go only over loopback, and replies must be routed back
   * to this socket.
   */
  readonly isNonLocal?: boolean;
  readonly mark?: number;
  /** Not restricted to loopback, because a container may respond. */
  readonly isPublished?: boolean;
}

export interface DialOptions extends Pick<PlainTarget, "isProbe" | "keepalive"> {
  /** The maximum segment size in both directions, in bytes. */
  readonly mss?: number | undefined;
  /** The server is a program of this host. */
  readonly isLocal?: boolean;
}

const AF_UNIX = 1;
/** Longest path in sockaddr_un, without the terminating zero. */
const UNIX_PATH_MAX = 107;
/** The bytes of "lo" as a little-endian integer. Binding by index would need Linux 5.0. */
const LOOPBACK_NAME = 0x6f6c;
const ANY_PORT = 9;

/** Starts a non-blocking connect. The outcome arrives as an event. */
export function connectTcp(
  loop: Loop,
  address: string,
  port: number,
  from: DialFrom | undefined,
  { isProbe, keepalive, mss, isLocal }: DialOptions = {},
): Result<number, string> {
  const { libc } = loop;
  const family = address.includes(":") ? AF_INET6 : AF_INET;
  const fd = unlessReserved(libc.socket(family, SOCK_STREAM | SOCK_FLAGS, 0));
  if (fd < 0) return err(errnoName(loop.errno()));
  setNoDelay(loop, fd);
  setUrgentInline(loop, fd);
  if (mss !== undefined) setOption(loop, fd, SOL_TCP, TCP_MAXSEG, mss);
  if (isLocal) tuneForLocalPeer(loop, fd);
  if (keepalive !== undefined) setProbes(loop, fd, keepalive);
  if (from !== undefined) {
    bindLate(loop, fd, family === AF_INET6, from);
    const length = writeSockaddr(loop.arena.bytes, SOCKADDR_AT, from.address, from.port ?? 0);
    if (libc.bind(fd, loop.at(SOCKADDR_AT), length) !== 0) return closeWithErrno(loop, fd);
  }
  if (isProbe) withholdAck(loop, fd, from?.mark);
  const length = writeSockaddr(loop.arena.bytes, SOCKADDR_AT, address, port);
  if (length === 0) {
    libc.close(fd);
    return err("EINVAL");
  }
  if (libc.connect(fd, loop.at(SOCKADDR_AT), length) === 0 || loop.errno() === EINPROGRESS)
    return ok(fd);
  return closeWithErrno(loop, fd);
}

/**
 * Keeps a probe out of the server's accept queue. The kernel delays the handshake's last ACK by up
 * to 200 ms, and the rules drop it if the thread has not sent its reset by then.
 */
function withholdAck(loop: Loop, fd: number, mark = 0): void {
  setOption(loop, fd, SOL_TCP, TCP_QUICKACK, 0);
  // A routing rule needs exactly APP_MARK. Such apps are normally found in the socket table.
  if (mark !== APP_MARK) setOption(loop, fd, SOL_SOCKET, SO_MARK, mark | PROBE_BIT);
}

/**
 * Connects to a unix socket (unix(7)), or fails immediately: `EAGAIN` if the app's backlog is full.
 * `@NAME` is an abstract socket. A failure closes the socket, also a `given` one.
 */
export function connectUnix(loop: Loop, path: string, given?: number): Result<number, string> {
  const { libc, arena } = loop;
  const name = Buffer.from(path.startsWith("@") ? `\0${path.slice(1)}` : path);
  if (name.length > UNIX_PATH_MAX) {
    if (given !== undefined) libc.close(given);
    return err("ENAMETOOLONG");
  }
  const fd = given ?? unlessReserved(libc.socket(AF_UNIX, SOCK_STREAM | SOCK_FLAGS, 0));
  if (fd < 0) return err(errnoName(loop.errno()));
  arena.bytes.fill(0, SOCKADDR_AT, SOCKADDR_AT + 2 + UNIX_PATH_MAX + 1);
  arena.bytes[SOCKADDR_AT] = AF_UNIX;
  arena.bytes.set(name, SOCKADDR_AT + 2);
  const length = 2 + name.length + (path.startsWith("@") ? 0 : 1);
  return libc.connect(fd, loop.at(SOCKADDR_AT), length) === 0 ? ok(fd) : closeWithErrno(loop, fd);
}

/**
 * Returns the source address that the kernel would choose for `address`. Connecting a datagram
 * socket sends nothing.
 */
export function sourceTo(loop: Loop, address: string): string | undefined {
  const { libc } = loop;
  const fd = libc.socket(address.includes(":") ? AF_INET6 : AF_INET, SOCK_DGRAM | SOCK_FLAGS, 0);
  if (fd < 0) return undefined;
  const length = writeSockaddr(loop.arena.bytes, SOCKADDR_AT, address, ANY_PORT);
  const isThere = length > 0 && libc.connect(fd, loop.at(SOCKADDR_AT), length) === 0;
  const source = isThere ? localEnd(loop, fd).address : undefined;
  libc.close(fd);
  return source;
}

/**
 * Lets connect() choose the source port, so that it is reserved for this destination only. On
 * loopback a port is reusable after one second instead of sixty (net.ipv4.tcp_tw_reuse).
 */
function bindLate(
  loop: Loop,
  fd: number,
  isIpv6: boolean,
  { isNonLocal, mark, isPublished, isToDevice, port = 0 }: DialFrom,
): void {
  if (port > 0) setOption(loop, fd, SOL_SOCKET, SO_REUSEADDR, 1);
  else setOption(loop, fd, SOL_IP, IP_BIND_ADDRESS_NO_PORT, 1);
  if (mark !== undefined) setOption(loop, fd, SOL_SOCKET, SO_MARK, mark);
  if (isNonLocal !== true) return;
  setTransparent(loop, fd, isIpv6);
  // Without the mark's routing table, IPv6 has no route from loopback to a host address.
  if (isPublished !== true && isToDevice !== true && (mark === APP_MARK || !isIpv6))
    setOption(loop, fd, SOL_SOCKET, SO_BINDTODEVICE, LOOPBACK_NAME);
}

function closeWithErrno(loop: Loop, fd: number): Result<number, string> {
  const reason = errnoName(loop.errno());
  loop.libc.close(fd);
  return err(reason);
}

/**
 * Accepts a connection. acceptedAddress() and acceptedPort() return its peer until the next call.
 * Returns -1 on error; see errno.
 */
export function accept(loop: Loop, listener: number): number {
  loop.arena.words[LENGTH_AT >> 2] = SOCKADDR_BYTES;
  const fd = loop.libc.accept4(listener, loop.at(SOCKADDR_AT), loop.at(LENGTH_AT), SOCK_FLAGS);
  if (isReservedFd(fd)) setResetOnClose(loop, fd);
  return unlessReserved(fd);
}
export const acceptedAddress = (loop: Loop): string => readAddress(loop.arena.bytes, SOCKADDR_AT);
export const acceptedPort = (loop: Loop): number => readPort(loop.arena.bytes, SOCKADDR_AT);

/**
 * The destination before the kernel's REDIRECT (SO_ORIGINAL_DST). Undefined if the kernel has none.
 */
export function originalDestination(
  loop: Loop,
  fd: number,
  isIpv6: boolean,
): OriginalDestination | undefined {
  loop.arena.words[LENGTH_AT >> 2] = SOCKADDR_BYTES;
  const level = isIpv6 ? SOL_IPV6 : SOL_IP;
  const got = loop.libc.getsockopt(
    fd,
    level,
    SO_ORIGINAL_DST,
    loop.at(SOCKADDR_AT),
    loop.at(LENGTH_AT),
  );
  if (got !== 0) return undefined;
  const bytes = loop.arena.bytes;
  return { address: readAddress(bytes, SOCKADDR_AT), port: readPort(bytes, SOCKADDR_AT) };
}

/** The kernel's path MTU for a connected socket, or 0 if it has no route. */
export function pathMtu(loop: Loop, fd: number, isIpv6: boolean): number {
  return getOption(loop, fd, isIpv6 ? SOL_IPV6 : SOL_IP, isIpv6 ? IPV6_MTU : IP_MTU);
}

/** Our own address and port on this socket. */
export function localEnd(loop: Loop, fd: number): OriginalDestination {
  loop.arena.words[LENGTH_AT >> 2] = SOCKADDR_BYTES;
  loop.libc.getsockname(fd, loop.at(SOCKADDR_AT), loop.at(LENGTH_AT));
  const bytes = loop.arena.bytes;
  return { address: readAddress(bytes, SOCKADDR_AT), port: readPort(bytes, SOCKADDR_AT) };
}

export function localEndText(loop: Loop, fd: number): string {
  const { address, port } = localEnd(loop, fd);
  return `${address}:${port}`;
}

/** Both ends of a socket, or undefined if it is not connected. */
export function endsOf(
  loop: Loop,
  fd: number,
): { readonly own: OriginalDestination; readonly peer: OriginalDestination } | undefined {
  loop.arena.words[LENGTH_AT >> 2] = SOCKADDR_BYTES;
  if (loop.libc.getpeername(fd, loop.at(SOCKADDR_AT), loop.at(LENGTH_AT)) !== 0) return undefined;
  const bytes = loop.arena.bytes;
  const peer = { address: readAddress(bytes, SOCKADDR_AT), port: readPort(bytes, SOCKADDR_AT) };
  return { own: localEnd(loop, fd), peer };
}

/** Returns and clears the socket's pending error, if any. */
export function takeError(loop: Loop, fd: number): string | undefined {
  const code = getOption(loop, fd, SOL_SOCKET, SO_ERROR);
  return code === 0 ? undefined : errnoName(code);
}
