// Greets an endpoint on a new connection: says where its client is (PROXY protocol), or has a forward proxy connect it (RFC 9110 9.3.6).
// The dialling code gets the connection once that is done. A refusal counts as a failed dial.
import { bytesOf } from "../../base/bytes.ts";
import { isLoopback } from "../../base/net/ip-text.ts";
import type {
  CloseReason,
  DialTarget,
  Network,
  Stream,
  StreamHandler,
} from "../../base/net/net.ts";
import type { Greeting } from "../../policy/clusters.ts";
import { isVirtual } from "../../policy/match/address-block.ts";
import { HEAD_LIMITS, ResponseHead } from "../../protocol/http1/head.ts";
import { InterimAllowance } from "../../protocol/http1/interim.ts";
import { NEED_MORE } from "../../protocol/http1/parse-error.ts";
import { readResponseHead } from "../../protocol/http1/read-response.ts";
import { type ClientPlace, writeProxyHeader } from "../../protocol/proxy-header.ts";
import { HeldBytes } from "../buffers/byte-buffer.ts";
import { PostTunnel } from "./post-tunnel.ts";

/** The greeting for one client. */
export interface Greets {
  readonly bytes: Uint8Array;
  /** Nothing follows before the other side has agreed. */
  readonly awaitsAnswer: boolean;
  /** The connection is the body of a request, and of its answer. */
  readonly isPost?: boolean;
}

/** How the connections of a cluster begin. */
export class Greetings {
  readonly #greeting: Greeting;
  readonly #hostAddress: string;

  /** `hostAddress`: where programs are that have no address but the loopback's. */
  constructor(greeting: Greeting, hostAddress: string) {
    this.#greeting = greeting;
    this.#hostAddress = hostAddress;
  }

  /** Of an opaque connection that went `to` somewhere. */
  forTcp(from: ClientPlace, to: ClientPlace): Greets {
    if (this.#greeting.is === "proxy_header") return this.#header(this.#greeting.version, from, to);
    const { to: place, by } = this.#greeting;
    const isPost = by === "POST";
    const line = isPost ? "POST / HTTP/1.1" : `CONNECT ${place} HTTP/1.1`;
    const framing = isPost ? "transfer-encoding: chunked\r\n" : "";
    const text = `${line}\r\nhost: ${place}\r\n${framing}\r\n`;
    return { bytes: bytesOf(text), awaitsAnswer: true, isPost };
  }

  /** Requests are not tunnelled. */
  forHttp(from: ClientPlace, to: ClientPlace): Greets | undefined {
    const greeting = this.#greeting;
    return greeting.is === "tunnel" ? undefined : this.#header(greeting.version, from, to);
  }

  #header(version: 1 | 2, from: ClientPlace, to: ClientPlace): Greets {
    const isOfNoHost = isLoopback(from.address) || isVirtual(from.address);
    const client = isOfNoHost ? { ...from, address: this.#hostAddress } : from;
    return { bytes: writeProxyHeader(version, client, to), awaitsAnswer: false };
  }
}

export const dialGreeting = (
  network: Network,
  target: DialTarget,
  said: Greets | undefined,
  handler: StreamHandler,
): Stream => {
  if (said === undefined) return network.dial(target, handler);
  const isBelow = target.is === "plain" && (target.tls ?? target.speaks) !== undefined;
  return isBelow && !said.awaitsAnswer
    ? network.dial({ ...target, greeting: said.bytes }, handler)
    : network.dial(target, new Greeter(said, handler));
};

const REFUSED: CloseReason = { is: "connect_failed", code: "tunnel_refused" };

class Greeter implements StreamHandler {
  readonly #said: Greets;
  readonly #next: StreamHandler;
  readonly #answer = new HeldBytes();
  readonly #head = new ResponseHead();
  #sentBytes = 0;
  #isOver = false;

  constructor(said: Greets, next: StreamHandler) {
    this.#said = said;
    this.#next = next;
  }

  onOpen(stream: Stream): void {
    this.onWritable(stream);
  }

  onWritable(stream: Stream): void {
    const { bytes, awaitsAnswer } = this.#said;
    if (this.#isOver || this.#sentBytes === bytes.length) return;
    this.#sentBytes += stream.write(bytes, this.#sentBytes, bytes.length);
    if (this.#sentBytes === bytes.length && !awaitsAnswer) this.#finish(stream, 0);
  }

  onData(stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (this.#isOver) return;
    this.#answer.add(bytes, start, end);
    if (!this.#said.awaitsAnswer) return;
    const stop = this.#answer.shownTo((held, from, to) => this.#agreedUntil(held, from, to));
    if (stop === NEED_MORE) return;
    if (stop < 0) this.#refuse(stream);
    else this.#finish(stream, stop);
  }

  /** Bytes from `start` on are for the client. */
  #finish(stream: Stream, start: number): void {
    this.#isOver = true;
    const next = this.#said.isPost ? new PostTunnel(stream, this.#head, this.#next) : stream;
    next.handler = this.#next;
    this.#next.onOpen(next);
    const { length } = this.#answer;
    // Of a POST the answer may have no body, and be over already.
    if (start < length || this.#said.isPost === true)
      stream.handler.onData(stream, this.#answer.take(), start, length);
  }

  #refuse(stream: Stream): void {
    this.#isOver = true;
    stream.reset();
    this.#next.onClose(stream, REFUSED);
  }

  onEnd(stream: Stream): void {
    if (!this.#isOver) this.#refuse(stream);
  }

  onClose(stream: Stream, reason: CloseReason): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#next.onClose(stream, reason.is === "connect_failed" ? reason : REFUSED);
  }

  /** Where the answer's head ends by which the other side agrees; NEED_MORE, or another negative number: it does not. */
  #agreedUntil(bytes: Uint8Array, start: number, end: number): number {
    const head = this.#head;
    const isConnect = this.#said.isPost !== true;
    const interim = new InterimAllowance();
    for (let at = start; ; ) {
      const headEnd = readResponseHead(head, bytes, at, end, HEAD_LIMITS, false, isConnect);
      if (headEnd < 0) return headEnd;
      if (!head.isInterim) return head.status >= 200 && head.status <= 299 ? headEnd : REFUSAL;
      if (!interim.spend(headEnd - at)) return REFUSAL;
      at = headEnd;
    }
  }
}

const REFUSAL = Number.MIN_SAFE_INTEGER;
