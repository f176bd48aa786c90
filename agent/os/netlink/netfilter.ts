// Encodes and sends netfilter messages over netlink (linux/netfilter/nfnetlink.h), as nft and ipset
// would, without starting a process.
import {
  forEachAttribute,
  NETLINK_NETFILTER,
  NetlinkSocket,
  NLM_F_REQUEST,
  NLMSG_ERROR,
  writeHeader,
} from "./socket.ts";

export const NESTED = 0x8000;
const NFTABLES = 10;
const BATCH_BEGIN = 16;
const BATCH_END = 17;
const EIO = 5;
/** Buffer size for messages and their responses. */
export const MEMORY_BYTES = 8_192;

/** struct nlmsghdr and struct nfgenmsg. */
export const HEADER_BYTES = 20;
/** NLM_F_CREATE */
export const CREATE = 0x400;

export type Attribute = readonly [type: number, value: Uint8Array | readonly Attribute[]];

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
  forEachAttribute(bytes, from, bytes.length, (type, start, end) =>
    found.set(type, bytes.subarray(start, end)),
  );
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
  writeHeader(whole, 0, whole.length, type, flags);
  whole.writeUInt8(family, 16);
  whole.writeUInt16BE(of, 18);
  whole.set(body, HEADER_BYTES);
  return whole;
}

/** Wraps messages in one atomic nftables transaction. */
export const transaction = (...messages: readonly Buffer[]): Buffer =>
  Buffer.concat([
    message(BATCH_BEGIN, NLM_F_REQUEST, 0, [], NFTABLES),
    ...messages,
    message(BATCH_END, NLM_F_REQUEST, 0, [], NFTABLES),
  ]);

export const isTransaction = (messages: Uint8Array): boolean => messages[4] === BATCH_BEGIN;

export class NetfilterSocket {
  /** Opened by the first message. */
  #socket: NetlinkSocket | undefined;

  /**
   * Returns 0 or the first errno. Responses are available as soon as send(2) returns. Without
   * NLM_F_ACK, only errors get a response.
   */
  send(messages: Uint8Array): number {
    this.#socket ??= netfilterSocket(MEMORY_BYTES, MEMORY_BYTES);
    const socket = this.#socket;
    const isSent = socket.send(messages);
    const error = firstError(() => socket.receive(), socket.words.subarray(socket.responseAt >> 2));
    return isSent ? error : EIO;
  }
}

/**
 * Drains all pending responses and returns the first errno, or 0. `receive` reads one datagram
 * into `responses` and returns its length.
 */
export function firstError(receive: () => number, responses: Int32Array): number {
  let error = 0;
  while (receive() >= HEADER_BYTES) {
    const [, type = 0, , , code = 0] = responses;
    if (error === 0 && (type & 0xffff) === NLMSG_ERROR) error = -code;
  }
  return error;
}

export const netfilterSocket = (requestBytes: number, responseBytes: number): NetlinkSocket =>
  new NetlinkSocket({ protocol: NETLINK_NETFILTER, requestBytes, responseBytes });
