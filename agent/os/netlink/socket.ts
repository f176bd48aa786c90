// Opens netlink sockets, and frames their messages and attributes (netlink(7)). Netlink's own fields
// are in host byte order, which is little-endian on all supported architectures. The kernel handles
// a request within send(2), so its response is ready when that call returns.
import { type Arena, mapArena, notOwned, ownedByThread } from "#agent/os/sys/ffi.ts";
import { type Libc, MSG_DONTWAIT, openLibc, SOCK_FLAGS, SOCK_RAW } from "#agent/os/sys/libc.ts";

export const AF_NETLINK = 16;
export const NETLINK_ROUTE = 0;
export const NETLINK_SOCK_DIAG = 4;
export const NETLINK_NETFILTER = 12;

/** struct nlmsghdr. In an NLMSG_ERROR, the negative errno follows it. */
export const NLMSG_HEADER_BYTES = 16;
export const NLMSG_ERROR = 2;
export const NLMSG_DONE = 3;
export const NLM_F_REQUEST = 0x1;
export const NLM_F_ACK = 0x4;
export const NLM_F_DUMP = 0x300;

const SOL_NETLINK = 270;
const NETLINK_GET_STRICT_CHK = 12;
/** Clears NLA_F_NESTED and NLA_F_NET_BYTEORDER. */
const NLA_TYPE_MASK = 0x3fff;

/** Returns a non-blocking descriptor, or -1 with errno set. */
export const openNetlink = (libc: Libc, protocol: number): number =>
  libc.socket(AF_NETLINK, SOCK_RAW | SOCK_FLAGS, protocol);

/** Writes a struct nlmsghdr at `at`. `length` includes the header. */
export function writeHeader(
  bytes: Uint8Array,
  at: number,
  length: number,
  type: number,
  flags: number,
): void {
  bytes.fill(0, at, at + NLMSG_HEADER_BYTES);
  writeUint16(bytes, at, length);
  writeUint16(bytes, at + 2, length >>> 16);
  writeUint16(bytes, at + 4, type);
  writeUint16(bytes, at + 6, flags);
}

/** The nlmsg_type of the message at `at`. */
export const typeAt = (bytes: Uint8Array, at: number): number => readUint16(bytes, at + 4);

/** Calls `visit` with the type and the value's offsets of each whole attribute in bytes[from..end). */
export function forEachAttribute(
  bytes: Uint8Array,
  from: number,
  end: number,
  visit: (type: number, start: number, end: number) => void,
): void {
  for (let at = from; at + 4 <= end; ) {
    const length = readUint16(bytes, at);
    if (length < 4 || at + length > end) return;
    visit(readUint16(bytes, at + 2) & NLA_TYPE_MASK, at + 4, at + length);
    at += aligned(length);
  }
}

/** Receives a message's offsets, header included. They are valid only during the call. */
type OnMessage = (at: number, end: number) => void;

export interface NetlinkOptions {
  readonly protocol: number;
  /** Room for requests, a multiple of 4. Responses are stored behind it. */
  readonly requestBytes: number;
  /** The kernel truncates a datagram that is larger. */
  readonly responseBytes: number;
  /** Makes the kernel filter a dump by the request's fields and attributes (Linux 4.20). */
  readonly isStrict?: boolean;
}

/**
 * A socket for synchronous requests, with its own buffer. It stays open, because closing a
 * netfilter socket waits for other programs' transactions.
 */
export class NetlinkSocket {
  readonly bytes: Uint8Array;
  readonly words: Int32Array;
  readonly view: DataView;
  /** The offset at which receive() stores a datagram. */
  readonly responseAt: number;
  readonly #libc = openLibc();
  readonly #arena: Arena;
  readonly #options: NetlinkOptions;
  #fd = -1;

  constructor(options: NetlinkOptions) {
    this.#options = options;
    this.#arena = mapArena(options.requestBytes + options.responseBytes);
    this.bytes = this.#arena.bytes;
    this.words = this.#arena.words;
    this.view = new DataView(this.#arena.buffer);
    this.responseAt = options.requestBytes;
  }

  /** Sends one or more messages as one datagram, and opens the socket if necessary. */
  send(messages: Uint8Array): boolean {
    if (this.#fd < 0) this.#open();
    this.bytes.set(messages);
    const { length } = messages;
    return this.#libc.send(this.#fd, this.#arena.base, length, MSG_DONTWAIT) === length;
  }

  /** Reads one datagram to `at`. Returns its length, or a negative number if none is queued. */
  receive(at = this.responseAt, bytesMax = this.#options.responseBytes): number {
    return this.#libc.recv(this.#fd, this.#arena.base + at, bytesMax, MSG_DONTWAIT);
  }

  /** Reads one datagram and visits all of its messages. Returns false if none is queued. */
  receiveMessages(onMessage: OnMessage): boolean {
    const count = this.receive();
    const end = this.responseAt + count;
    for (let at = this.responseAt; at + NLMSG_HEADER_BYTES <= end; ) {
      const length = this.view.getUint32(at, true);
      if (length < NLMSG_HEADER_BYTES) break;
      onMessage(at, Math.min(at + length, end));
      at += aligned(length);
    }
    return count > 0;
  }

  /**
   * Reads the response to an NLM_F_DUMP request, up to NLMSG_DONE or NLMSG_ERROR, which are not
   * visited. Returns false if it stopped after `readsMax` datagrams. The caller must then call it
   * again before the next request, which would otherwise get the rest as its response.
   */
  receiveDump(onMessage: OnMessage, readsMax = Number.POSITIVE_INFINITY): boolean {
    let isOver = false;
    const visit: OnMessage = (at, end) => {
      isOver ||= typeAt(this.bytes, at) <= NLMSG_DONE;
      if (!isOver) onMessage(at, end);
    };
    for (let reads = 0; reads < readsMax && !isOver; reads++) {
      if (this.receiveMessages(visit)) continue;
      this.#close(); // the dump broke off
      return true;
    }
    return isOver;
  }

  #open(): void {
    this.#fd = ownedByThread(openNetlink(this.#libc, this.#options.protocol));
    if (this.#options.isStrict !== true) return;
    this.words[0] = 1;
    this.#libc.setsockopt(this.#fd, SOL_NETLINK, NETLINK_GET_STRICT_CHK, this.#arena.base, 4);
  }

  #close(): void {
    if (this.#fd < 0) return;
    notOwned(this.#fd);
    this.#libc.close(this.#fd);
    this.#fd = -1;
  }
}

/** Addresses and sizes of memory in an arena. */
interface Buffers {
  readonly request: number;
  readonly requestBytes: number;
  readonly response: number;
  readonly responseBytes: number;
}

/** This thread's sockets for requestOnce(), by protocol. Opening one costs more than a request. */
const requestSockets = new Map<number, number>();

/**
 * Makes a request that has exactly one response, in two system calls. Returns the response's length,
 * which is negative if there is none. Undefined: no socket could be opened.
 */
export function requestOnce(libc: Libc, protocol: number, buffers: Buffers): number | undefined {
  const fd = requestSockets.get(protocol) ?? ownedByThread(openNetlink(libc, protocol));
  if (fd < 0) return undefined;
  requestSockets.set(protocol, fd);
  libc.send(fd, buffers.request, buffers.requestBytes, 0);
  return libc.recv(fd, buffers.response, buffers.responseBytes, 0);
}

const aligned = (length: number): number => length + (-length & 3);

const readUint16 = (bytes: Uint8Array, at: number): number =>
  (bytes[at] as number) | ((bytes[at + 1] as number) << 8);

function writeUint16(bytes: Uint8Array, at: number, value: number): void {
  bytes[at] = value;
  bytes[at + 1] = value >> 8;
}
