// Encodes and sends netfilter messages over netlink (linux/netfilter/nfnetlink.h), as nft and ipset
// would, without starting a process.
import { type Arena, mapArena } from "../sys/ffi.ts";
import { type Libc, MSG_DONTWAIT, openLibc, SOCK_FLAGS, SOCK_RAW } from "../sys/libc.ts";

const AF_NETLINK = 16;
const NETLINK_NETFILTER = 12;
const NLMSG_ERROR = 2;
export const NESTED = 0x8000;
const NFTABLES = 10;
const BATCH_BEGIN = 16;
const BATCH_END = 17;
const EIO = 5;
/** Buffer size for messages and their responses. */
export const MEMORY_BYTES = 8_192;

/** struct nlmsghdr and struct nfgenmsg. */
export const HEADER_BYTES = 20;
/** NLM_F_REQUEST */
export const REQUEST = 0x001;
/** NLM_F_CREATE */
export const CREATE = 0x400;

export type Attribute = readonly [type: number, value: Uint8Array | readonly Attribute[]];

export const openNetfilter = (libc: Libc): number =>
  libc.socket(AF_NETLINK, SOCK_RAW | SOCK_FLAGS, NETLINK_NETFILTER);

/** In network byte order. */
export const word = (value: number): Uint8Array =>
  Uint8Array.of(value >>> 24, value >>> 16, value >>> 8, value);
export const half = (value: number): Uint8Array => Uint8Array.of(value >> 8, value);
export const text = (value: string): Uint8Array => Buffer.from(`${value}\0`);

/** Encodes an attribute, padded to a multiple of four bytes. */
export function encode([type, value]: Attribute): number[] {
  const isNested = !(value instanceof Uint8Array);
  const content = isNested ? value.flatMap(encode) : [...value];
  const length = 4 + content.length;
  const kind = isNested ? type | NESTED : type;
  const padding = new Array<number>(-length & 3).fill(0);
  return [length & 255, length >> 8, kind & 255, kind >> 8, ...content, ...padding];
}

/** Decodes attributes into a map from type to value. */
export function attributesIn(bytes: Uint8Array, from = 0): Map<number, Uint8Array> {
  const found = new Map<number, Uint8Array>();
  for (let at = from; at + 4 <= bytes.length; ) {
    const length = (bytes[at] as number) | ((bytes[at + 1] as number) << 8);
    const type = ((bytes[at + 2] as number) | ((bytes[at + 3] as number) << 8)) & ~NESTED;
    if (length < 4 || at + length > bytes.length) break;
    found.set(type, bytes.subarray(at + 4, at + length));
    at += (length + 3) & ~3;
  }
  return found;
}

/** `body`: encoded attributes. `of`: the subsystem that a batch is for. */
export function message(
  type: number,
  flags: number,
  family: number,
  body: readonly number[],
  of = 0,
): Buffer {
  const whole = Buffer.alloc(HEADER_BYTES + body.length);
  whole.writeUInt32LE(whole.length, 0);
  whole.writeUInt16LE(type, 4);
  whole.writeUInt16LE(flags, 6);
  whole.writeUInt8(family, 16);
  whole.writeUInt16BE(of, 18);
  whole.set(body, HEADER_BYTES);
  return whole;
}

/** Wraps messages in one atomic nftables transaction. */
export const transaction = (...messages: readonly Buffer[]): Buffer =>
  Buffer.concat([
    message(BATCH_BEGIN, REQUEST, 0, [], NFTABLES),
    ...messages,
    message(BATCH_END, REQUEST, 0, [], NFTABLES),
  ]);

export const isTransaction = (messages: Uint8Array): boolean => messages[4] === BATCH_BEGIN;

export class NetfilterSocket {
  /** Opened by the first message. */
  #opened: { readonly libc: Libc; readonly arena: Arena; readonly fd: number } | undefined;

  /**
   * Returns 0 or the first errno. Responses are available as soon as send(2) returns. Without
   * NLM_F_ACK, only errors get a response.
   */
  send(messages: Uint8Array): number {
    this.#opened ??= open();
    const { libc, arena, fd } = this.#opened;
    arena.bytes.set(messages);
    const isSent = libc.send(fd, arena.base, messages.length, MSG_DONTWAIT) >= 0;
    const error = firstError(fd, arena.base, arena.words);
    return isSent ? error : EIO;
  }
}

/**
 * Drains all pending responses and returns the first errno, or 0. `responses` is a view of
 * MEMORY_BYTES of free memory at `at`.
 */
export function firstError(fd: number, at: number, responses: Int32Array): number {
  const libc = openLibc();
  let error = 0;
  while (libc.recv(fd, at, MEMORY_BYTES, MSG_DONTWAIT) >= HEADER_BYTES) {
    const [, type = 0, , , code = 0] = responses;
    if (error === 0 && (type & 0xffff) === NLMSG_ERROR) error = -code;
  }
  return error;
}

function open() {
  const libc = openLibc();
  return { libc, arena: mapArena(MEMORY_BYTES), fd: openNetfilter(libc) };
}
