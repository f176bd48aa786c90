// Synchronous kernel queries for routes, links and addresses (rtnetlink(7)). A query takes
// microseconds, whereas running ip takes milliseconds.
import {
  forEachAttribute,
  NETLINK_ROUTE,
  NetlinkSocket,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_DONE,
  NLMSG_HEADER_BYTES,
  typeAt,
  writeHeader,
} from "./socket.ts";

const REQUEST_BYTES = 256;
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
  readonly #socket = new NetlinkSocket({
    protocol: NETLINK_ROUTE,
    requestBytes: REQUEST_BYTES,
    responseBytes: RESPONSE_BYTES,
    isStrict: true,
  });
  readonly view = this.#socket.view;
  readonly bytes = this.#socket.bytes;

  /** Calls `onResponse` for each response message, and never if the kernel rejects the request. */
  query({ type, isDump, head, attribute }: RtnetlinkRequest, onResponse: OnResponse): void {
    const attributeAt = NLMSG_HEADER_BYTES + head.length;
    const request = Buffer.alloc(attributeAt + (attribute === undefined ? 0 : 8));
    writeHeader(request, 0, request.length, type, NLM_F_REQUEST | (isDump ? NLM_F_DUMP : 0));
    request.set(head, NLMSG_HEADER_BYTES);
    if (attribute !== undefined) {
      request.writeInt32LE(8 | (attribute[0] << 16), attributeAt);
      request.writeInt32LE(attribute[1] | 0, attributeAt + 4);
    }
    if (!this.#socket.send(request)) return;
    const onMessage = (at: number, end: number): void => {
      if (typeAt(this.bytes, at) <= NLMSG_DONE) return;
      onResponse(at + NLMSG_HEADER_BYTES, () => this.#attributes(at + attributeAt, end));
    };
    if (isDump) this.#socket.receiveDump(onMessage);
    else this.#socket.receiveMessages(onMessage);
  }

  #attributes(from: number, end: number): ReadonlyMap<number, number> {
    const found = new Map<number, number>();
    forEachAttribute(this.bytes, from, end, (type, start) => found.set(type, start));
    return found;
  }
}
