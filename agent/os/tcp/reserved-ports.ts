// Reserves the agent's ports while it is down or does not use them yet, by binding without
// listening. Another user's bind fails with EADDRINUSE. The agent's own listeners can share the
// ports, because SO_REUSEPORT requires only the same uid.
import { writeSockaddr } from "#agent/os/loop/address.ts";
import { type Arena, mapArena } from "#agent/os/sys/ffi.ts";
import {
  AF_INET,
  AF_INET6,
  IPV6_V6ONLY,
  openLibc,
  SO_RCVBUF,
  SO_REUSEPORT,
  SOCK_DGRAM,
  SOCK_FLAGS,
  SOCK_STREAM,
  SOL_IPV6,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";

export interface ReservedPorts {
  /** The user that may listen on the ports. */
  readonly uid: number;
  readonly tcp: readonly number[];
  readonly udp: readonly number[];
}

const VALUE_AT = 256;
let memory: Arena | undefined;

/**
 * Returns the reserving sockets. The ports stay reserved while any process has a copy. Ports used
 * by another process are skipped. So are the last ones if the process may open too few files.
 */
export function reservePorts({ uid, tcp, udp }: ReservedPorts): number[] {
  const portsMax = openLibc().getdtablesize() / 6;
  return [
    ...tcp.slice(0, portsMax).map((port) => reserve(SOCK_STREAM, port, uid)),
    ...udp.slice(0, portsMax).map((port) => reserve(SOCK_DGRAM, port, uid)),
  ].filter((fd) => fd !== undefined);
}

function reserve(type: number, port: number, uid: number): number | undefined {
  memory ??= mapArena(4_096);
  const { base, bytes, words } = memory;
  const libc = openLibc();
  const ipv6 = libc.socket(AF_INET6, type | SOCK_FLAGS, 0);
  const fd = ipv6 < 0 ? libc.socket(AF_INET, type | SOCK_FLAGS, 0) : ipv6;
  if (fd < 0) return undefined;
  const set = (level: number, option: number, value: number): void => {
    words[VALUE_AT >> 2] = value;
    libc.setsockopt(fd, level, option, base + VALUE_AT, 4);
  };
  if (fd === ipv6) set(SOL_IPV6, IPV6_V6ONLY, 0);
  // No SO_REUSEADDR: with it, sockets of any two users may share a port on which neither listens.
  set(SOL_SOCKET, SO_REUSEPORT, 1);
  set(SOL_SOCKET, SO_RCVBUF, 0); // datagrams that arrive here are never read
  // Sockets owned by root would lock the agent out. The agent's own service may not call fchown,
  // and does not need to.
  const isTheirs = process.getuid?.() === uid || libc.fchown(fd, uid, -1) === 0;
  const length = writeSockaddr(bytes, 0, fd === ipv6 ? "::" : "0.0.0.0", port);
  if (isTheirs && libc.bind(fd, base, length) === 0) return fd;
  libc.close(fd);
  return undefined;
}
