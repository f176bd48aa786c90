// Looks up the owner and bound address of a local socket (sock_diag(7)). Never grant an identity
// by the owner: a client that has already closed its socket has no owner.
// Identity comes from the listener that the redirect chose.
import type { OriginalDestination, SocketOwner } from "#agent/base/net/net.ts";
import { writeSockaddr } from "#agent/os/loop/address.ts";
import { ARGUMENTS_AT, type Loop } from "#agent/os/loop/loop.ts";
import { AF_INET, AF_INET6 } from "#agent/os/sys/libc.ts";
import { deviceOf } from "./route.ts";
import {
  NETLINK_SOCK_DIAG,
  NLM_F_REQUEST,
  NLMSG_HEADER_BYTES,
  requestOnce,
  typeAt,
  writeHeader,
} from "./socket.ts";

const SOCK_DIAG_BY_FAMILY = 20;
const IPPROTO_TCP = 6;
const IPPROTO_UDP = 17;
/**
 * struct nlmsghdr, followed by struct inet_diag_req_v2, whose struct inet_diag_sockid starts at
 * byte 8.
 */
const REQUEST_BYTES = 72;
const SOCKID_AT = NLMSG_HEADER_BYTES + 8;
const DEVICE_AT = SOCKID_AT + 36;
/** Offsets in a response: struct inet_diag_msg after its header. */
const BOUND_AT = NLMSG_HEADER_BYTES + 8;
/** For a listener: the length of its accept queue, and then its backlog. Otherwise the receive and send queues. */
const QUEUES_AT = NLMSG_HEADER_BYTES + 56;
const UID_AT = NLMSG_HEADER_BYTES + 64;
const INODE_AT = NLMSG_HEADER_BYTES + 68;

const LISTEN = 10;
const INET_DIAG_CLASS_ID = 17;
const INET_DIAG_CGROUP_ID = 21;
/** The bit of INET_DIAG_TCLASS in idiag_ext, which also requests the class id. */
const WITH_CLASS_ID = 1 << 5;

const REQUEST_AT = ARGUMENTS_AT + 1_024;
const SOCKADDR_AT = ARGUMENTS_AT + 1_152;
const RESPONSE_AT = ARGUMENTS_AT + 2_048;
const RESPONSE_BYTES = 1_024;

/**
 * Returns the owner of the client socket of a connection from `from` to `to`. Undefined if the socket
 * is gone, or the redirect changed its port. Costs two system calls.
 */
export function ownerOf(
  loop: Loop,
  from: OriginalDestination,
  to: OriginalDestination,
  isUdp = false,
): SocketOwner | undefined {
  // For UDP, the kernel finds the socket that would receive a datagram.
  const isFound = isUdp ? query(loop, IPPROTO_UDP, to, from) : isConnected(loop, from, to);
  return isFound ? foundOwner(loop) : undefined;
}

/** The owner of the TCP listener at this local address. Costs four system calls. */
export const listenerAt = (loop: Loop, to: OriginalDestination): SocketOwner | undefined =>
  queryListener(loop, to) ? foundOwner(loop) : undefined;

/** The uid that created that listener. */
export const listenerUidAt = (loop: Loop, to: OriginalDestination): number | undefined =>
  queryListener(loop, to)
    ? (loop.arena.words[(RESPONSE_AT + UID_AT) >> 2] as number) >>> 0
    : undefined;

/** Whether that listener has SO_BINDTODEVICE. Undefined if there is none. */
export const isBoundToDevice = (loop: Loop, to: OriginalDestination): boolean | undefined =>
  queryListener(loop, to) ? loop.arena.words[(RESPONSE_AT + BOUND_AT + 32) >> 2] !== 0 : undefined;

/** Also finds a listener with SO_BINDTODEVICE, as a local connect(2) does. */
function queryListener(loop: Loop, to: OriginalDestination): boolean {
  const device = deviceOf(loop, to.address);
  writeRequest(loop, IPPROTO_TCP, to, { address: to.address, port: 0 });
  loop.arena.words[(REQUEST_AT + DEVICE_AT) >> 2] = device;
  return send(loop);
}

function foundOwner(loop: Loop): SocketOwner | undefined {
  const { words } = loop.arena;
  // A socket without an inode is closed and reports uid 0.
  if (words[(RESPONSE_AT + INODE_AT) >> 2] === 0) return undefined;
  return {
    uid: (words[(RESPONSE_AT + UID_AT) >> 2] as number) >>> 0,
    cgroupId: attributeOf(loop, INET_DIAG_CGROUP_ID),
    classId: attributeOf(loop, INET_DIAG_CLASS_ID),
  };
}

/** Reads an unsigned attribute of 32 or 64 bits from the last response. */
function attributeOf({ arena: { words } }: Loop, type: number): number | undefined {
  const wordAt = (at: number): number => (words[(RESPONSE_AT + at) >> 2] as number) >>> 0;
  const end = Math.min(wordAt(0), RESPONSE_BYTES);
  for (let at = INODE_AT + 4; at + 8 <= end; ) {
    const length = wordAt(at) & 0xffff;
    if (wordAt(at) >>> 16 === type)
      return wordAt(at + 4) + (length === 12 ? wordAt(at + 8) * 2 ** 32 : 0);
    at += Math.max(4, (length + 3) & ~3);
  }
  return undefined;
}

/**
 * Whether a local TCP socket has these two ends. The lookup may return a listener instead, which
 * does not count. Costs two system calls.
 */
export function isConnected(
  loop: Loop,
  own: OriginalDestination,
  peer: OriginalDestination,
): boolean {
  return (
    query(loop, IPPROTO_TCP, own, peer) &&
    loop.arena.bytes[RESPONSE_AT + NLMSG_HEADER_BYTES + 1] !== LISTEN
  );
}

const CLOSE_WAIT = 8;

/** The bytes that the owner of that socket has not read. Undefined if there is no such socket. */
export function unreadBytesAt(
  loop: Loop,
  own: OriginalDestination,
  peer: OriginalDestination,
): number | undefined {
  if (!isConnected(loop, own, peer)) return undefined;
  const queued = loop.arena.words[(RESPONSE_AT + QUEUES_AT) >> 2] as number;
  // The kernel counts an unread FIN as one byte.
  const hasFin = loop.arena.bytes[RESPONSE_AT + NLMSG_HEADER_BYTES + 1] === CLOSE_WAIT;
  return hasFin ? Math.max(0, queued - 1) : queued;
}

/**
 * The state of the accept queue of the TCP listener at this local address. Undefined if there is no
 * listener, or if it is bound to a device. Costs two system calls.
 */
export function acceptQueueAt(loop: Loop, to: OriginalDestination): "free" | "full" | undefined {
  if (!query(loop, IPPROTO_TCP, to, { address: to.address, port: 0 })) return undefined;
  const at = (RESPONSE_AT + QUEUES_AT) >> 2;
  return (loop.arena.words[at] as number) > (loop.arena.words[at + 1] as number) ? "full" : "free";
}

/** Whether connections wait in that accept queue. */
export const hasUnaccepted = (loop: Loop, to: OriginalDestination): boolean =>
  acceptQueueAt(loop, to) !== undefined && loop.arena.words[(RESPONSE_AT + QUEUES_AT) >> 2] !== 0;

/**
 * Whether the UDP socket that would receive a datagram between these ends is bound to the wildcard
 * address. The kernel then chooses the source of its replies. Costs two system calls.
 */
export function listensEverywhere(
  loop: Loop,
  from: OriginalDestination,
  to: OriginalDestination,
): boolean {
  if (!query(loop, IPPROTO_UDP, from, to)) return false;
  const first = (RESPONSE_AT + BOUND_AT) >> 2;
  return loop.arena.words.subarray(first, first + 4).every((word) => word === 0);
}

/** Returns false if the kernel has no such socket. */
function query(
  loop: Loop,
  protocol: number,
  from: OriginalDestination,
  to: OriginalDestination,
): boolean {
  writeRequest(loop, protocol, from, to);
  return send(loop);
}

function send(loop: Loop): boolean {
  const { libc, arena } = loop;
  const count = requestOnce(libc, NETLINK_SOCK_DIAG, {
    request: loop.at(REQUEST_AT),
    requestBytes: REQUEST_BYTES,
    response: loop.at(RESPONSE_AT),
    responseBytes: RESPONSE_BYTES,
  });
  if (count === undefined) return false;
  return count >= INODE_AT + 4 && typeAt(arena.bytes, RESPONSE_AT) === SOCK_DIAG_BY_FAMILY;
}

function writeRequest(
  loop: Loop,
  protocol: number,
  from: OriginalDestination,
  to: OriginalDestination,
): void {
  const { bytes, words } = loop.arena;
  const word = REQUEST_AT >> 2;
  words.fill(0, word, word + REQUEST_BYTES / 4);
  writeHeader(bytes, REQUEST_AT, REQUEST_BYTES, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST);
  bytes[REQUEST_AT + NLMSG_HEADER_BYTES] = from.address.includes(":") ? AF_INET6 : AF_INET;
  bytes[REQUEST_AT + NLMSG_HEADER_BYTES + 1] = protocol;
  bytes[REQUEST_AT + NLMSG_HEADER_BYTES + 2] = WITH_CLASS_ID;
  words[word + 5] = -1; // any state
  writeEnd(loop, from, SOCKID_AT, SOCKID_AT + 4);
  writeEnd(loop, to, SOCKID_AT + 2, SOCKID_AT + 20);
  words.fill(-1, word + (SOCKID_AT + 40) / 4, word + (SOCKID_AT + 48) / 4); // INET_DIAG_NOCOOKIE
}

/** Copies port and address in their sockaddr encoding. */
function writeEnd(loop: Loop, end: OriginalDestination, portAt: number, addressAt: number): void {
  const { bytes } = loop.arena;
  const length = writeSockaddr(bytes, SOCKADDR_AT, end.address, end.port);
  const [first, size] = length === 28 ? [SOCKADDR_AT + 8, 16] : [SOCKADDR_AT + 4, 4];
  bytes.copyWithin(REQUEST_AT + portAt, SOCKADDR_AT + 2, SOCKADDR_AT + 4);
  bytes.copyWithin(REQUEST_AT + addressAt, first, first + size);
}
