// Synchronous kernel queries for routes, links and addresses (rtnetlink(7)). A query takes
// microseconds, whereas running ip takes milliseconds.
import { mapArena } from "../sys/ffi.ts";
import { MSG_DONTWAIT, openLibc, SOCK_FLAGS, SOCK_RAW } from "../sys/libc.ts";

const AF_NETLINK = 16;
const NETLINK_ROUTE = 0;
const SOL_NETLINK = 270;
/** Makes the kernel filter a dump by the request's fields and attributes (Linux 4.20). */
const NETLINK_GET_STRICT_CHK = 12;
const NLM_F_REQUEST = 0x1;
const NLM_F_DUMP = 0x300;
const NLMSG_ERROR = 2;
const NLMSG_DONE = 3;

const HEADER_BYTES = 16;
const RESPONSE_AT = 256;
/** At least a page, or the kernel could not send one large message. */
const RESPONSE_BYTES = 8_192;

export interface RtnetlinkRequest {
  readonly type: number;
  readonly isDump: boolean;
  /**
   * The bytes of the struct that precedes the attributes, in the request and its responses. The
   * length is a multiple of 4.
   */
  readonly head: readonly number[];
  /** A single 32-bit attribute. */
  readonly attribute?: readonly [type: number, value: number];
}

/**
 * Offsets refer to `Rtnetlink.view` and are valid only during the call. `attributes` maps each type
 * to the offset of its value.
 */
export type OnResponse = (headAt: number, attributes: () => ReadonlyMap<number, number>) => void;

export class Rtnetlink {
  readonly #libc = openLibc();
  readonly #arena = mapArena(RESPONSE_AT + RESPONSE_BYTES);
  readonly #fd = this.#libc.socket(AF_NETLINK, SOCK_RAW | SOCK_FLAGS, NETLINK_ROUTE);
  readonly view = new DataView(this.#arena.buffer);
  readonly bytes = this.#arena.bytes;

  constructor() {
    this.#arena.words[0] = 1;
    this.#libc.setsockopt(this.#fd, SOL_NETLINK, NETLINK_GET_STRICT_CHK, this.#arena.base, 4);
  }

  /** Calls `onResponse` for each response message, and never if the kernel rejects the request. */
  query({ type, isDump, head, attribute }: RtnetlinkRequest, onResponse: OnResponse): void {
    const { view } = this;
    const { base, words } = this.#arena;
    const attributeAt = HEADER_BYTES + head.length;
    const length = attributeAt + (attribute === undefined ? 0 : 8);
    words.fill(0, 0, RESPONSE_AT >> 2);
    view.setUint32(0, length, true);
    view.setUint16(4, type, true);
    view.setUint16(6, NLM_F_REQUEST | (isDump ? NLM_F_DUMP : 0), true);
    this.bytes.set(head, HEADER_BYTES);
    if (attribute !== undefined)
      words.set([8 | (attribute[0] << 16), attribute[1]], attributeAt >> 2);
    if (this.#libc.send(this.#fd, base, length, MSG_DONTWAIT) !== length) return;
    for (let isOver = false; !isOver; ) {
      const bytes = this.#libc.recv(this.#fd, base + RESPONSE_AT, RESPONSE_BYTES, MSG_DONTWAIT);
      isOver = bytes <= 0 || this.#read(RESPONSE_AT + bytes, head.length, onResponse) || !isDump;
    }
  }

  /** Returns true after the last response. */
  #read(end: number, headBytes: number, onResponse: OnResponse): boolean {
    for (let at = RESPONSE_AT; at + HEADER_BYTES <= end; ) {
      const length = this.view.getUint32(at, true);
      const type = this.view.getUint16(at + 4, true);
      if (type === NLMSG_DONE || type === NLMSG_ERROR || length < HEADER_BYTES) return true;
      const [headAt, messageEnd] = [at + HEADER_BYTES, Math.min(at + length, end)];
      onResponse(headAt, () => this.#attributes(headAt + headBytes, messageEnd));
      at += (length + 3) & ~3;
    }
    return false;
  }

  #attributes(from: number, end: number): ReadonlyMap<number, number> {
    const found = new Map<number, number>();
    for (let at = from; at + 4 < end; ) {
      const length = this.view.getUint16(at, true);
      if (length < 4 || at + length > end) break;
      found.set(this.view.getUint16(at + 2, true), at + 4);
      at += (length + 3) & ~3;
    }
    return found;
  }
}
