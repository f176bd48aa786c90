// Reads and writes the ancillary data of UDP sockets (cmsg(3)), and the socket options for IpFields.
import { type IpFields, REASSEMBLED, tosOf, ttlOf } from "#agent/base/net/datagrams.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { setOption } from "#agent/os/loop/socket.ts";
import { SOL_IP, SOL_IPV6 } from "#agent/os/sys/libc.ts";

/** Option numbers of ip(7) and ipv6(7). `tos` and `ttl` are also the types of control messages. */
const IPV4 = { level: SOL_IP, tos: 1, ttl: 2, setTtl: 2, receiveTos: 13, receiveTtl: 12 };
const IPV6 = { level: SOL_IPV6, tos: 67, ttl: 52, setTtl: 16, receiveTos: 66, receiveTtl: 51 };
const IP_RECVFRAGSIZE = 25;
export const IP_ORIGDSTADDR = 20;
export const IPV6_ORIGDSTADDR = 74;
export const SOL_UDP = 17;
export const UDP_GRO = 104;
/** struct cmsghdr: length (8 bytes), level and type. */
const HEADER_BYTES = 16;
/** CMSG_SPACE of an int. */
const INT_SPACE = 24;
/** Room for two ints and a sockaddr_in6, or for four ints, or for three and a sockaddr_in. */
export const CONTROL_BYTES = 104;

/** The control messages of a socket's last recvmsg(). */
export class ControlMessages {
  ipFields: IpFields = 0;
  /** The arena offset of the original destination's sockaddr, or 0. */
  originalAt = 0;
  /** The length of each coalesced datagram, or 0 if there is only one. */
  segmentBytes = 0;

  read({ arena: { words, bytes } }: Loop, start: number, length: number): void {
    this.ipFields = 0;
    this.originalAt = 0;
    this.segmentBytes = 0;
    for (let at = start; at < start + length; at += ((words[at >> 2] as number) + 7) & ~7) {
      // The types that we request differ across all levels.
      const type = words[(at + 12) >> 2];
      const dataAt = at + HEADER_BYTES;
      if (type === IPV4.tos || type === IPV6.tos) this.ipFields |= bytes[dataAt] as number;
      else if (type === IPV4.ttl || type === IPV6.ttl)
        this.ipFields |= (bytes[dataAt] as number) << 8;
      else if (type === IP_RECVFRAGSIZE) this.ipFields |= REASSEMBLED;
      else if (type === UDP_GRO) this.segmentBytes = words[dataAt >> 2] as number;
      else if (type === IP_ORIGDSTADDR || type === IPV6_ORIGDSTADDR) this.originalAt = dataAt;
    }
  }
}

/** Makes recvmsg() report the IpFields of each datagram. */
export function receiveIpFields(loop: Loop, fd: number, isIpv6: boolean): void {
  const { level, receiveTos, receiveTtl } = isIpv6 ? IPV6 : IPV4;
  setOption(loop, fd, level, receiveTos, 1);
  setOption(loop, fd, level, receiveTtl, 1);
  if (!isIpv6) setOption(loop, fd, level, IP_RECVFRAGSIZE, 1);
}

/** Sets the IpFields of all later datagrams. Costs one system call for each changed field. */
export function changeIpFields(
  loop: Loop,
  fd: number,
  isIpv6: boolean,
  from: IpFields,
  to: IpFields,
): void {
  const { level, tos, setTtl } = isIpv6 ? IPV6 : IPV4;
  if (tosOf(from) !== tosOf(to)) setOption(loop, fd, level, tos, tosOf(to));
  if (ttlOf(from) !== ttlOf(to)) setOption(loop, fd, level, setTtl, ttlOf(to) || -1);
}

/** Writes the IpFields of one datagram as control messages, and returns their end. */
export function writeIpFields(loop: Loop, at: number, isIpv6: boolean, ipFields: IpFields): number {
  const { level, tos, ttl } = isIpv6 ? IPV6 : IPV4;
  const next = writeInt(loop, at, level, tos, tosOf(ipFields));
  return ttlOf(ipFields) === 0 ? next : writeInt(loop, next, level, ttl, ttlOf(ipFields));
}

function writeInt(loop: Loop, at: number, level: number, type: number, value: number): number {
  const { words } = loop.arena;
  const first = at >> 2;
  words[first] = HEADER_BYTES + 4;
  words[first + 1] = 0;
  words[first + 2] = level;
  words[first + 3] = type;
  words[first + 4] = value;
  return at + INT_SPACE;
}
