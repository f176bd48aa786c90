// Ports that stay the agent's while it is away or has no use for them yet: bound, and never listened on. Another user who binds one gets
// EADDRINUSE. The agent's own listeners share it, since SO_REUSEPORT asks for one uid only.
import { writeSockaddr } from "../loop/address.ts";
import { type Arena, mapArena } from "../sys/ffi.ts";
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
} from "../sys/libc.ts";

export interface ReservedPorts {
  /** The user who may listen on them. */
  readonly uid: number;
  readonly tcp: readonly number[];
  readonly udp: readonly number[];
}

const VALUE_AT = 256;
let memory: Arena | undefined;

/** The sockets that hold them: whoever has a copy keeps the ports. A port that another process has is left out. */
export const reservePorts = ({ uid, tcp, udp }: ReservedPorts): number[] =>
  [
    ...tcp.map((port) => reserve(SOCK_STREAM, port, uid)),
    ...udp.map((port) => reserve(SOCK_DGRAM, port, uid)),
  ].filter((fd) => fd !== undefined);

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
  // Without SO_REUSEADDR: two sockets that have it may share a port on which neither listens, whoever they are.
  set(SOL_SOCKET, SO_REUSEPORT, 1);
  set(SOL_SOCKET, SO_RCVBUF, 0); // datagrams that come here are read by nobody
  // Root's sockets would keep the agent out. Its own service may not call fchown, and need not.
  const isTheirs = process.getuid?.() === uid || libc.fchown(fd, uid, -1) === 0;
  const length = writeSockaddr(bytes, 0, fd === ipv6 ? "::" : "0.0.0.0", port);
  if (isTheirs && libc.bind(fd, base, length) === 0) return fd;
  libc.close(fd);
  return undefined;
}
