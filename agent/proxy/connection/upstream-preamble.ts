// Sends a preamble on a new upstream connection: a PROXY protocol header with the client's address,
// or a tunnel request to a forward proxy (RFC 9110 9.3.6). The dialling code gets the connection
// afterwards. A rejected tunnel counts as a failed dial.
import { bytesOf } from "#agent/base/bytes.ts";
import { isLoopback, isVirtual } from "#agent/base/net/ip-text.ts";
import type {
  CloseReason,
  DialTarget,
  Network,
  Stream,
  StreamHandler,
} from "#agent/base/net/net.ts";
import type { Preamble } from "#agent/policy/clusters.ts";
import { HEAD_LIMITS, ResponseHead } from "#agent/protocol/http1/head.ts";
import { InterimAllowance } from "#agent/protocol/http1/interim.ts";
import { NEED_MORE } from "#agent/protocol/http1/parse-error.ts";
import { readResponseHead } from "#agent/protocol/http1/read-response.ts";
import { type ProxiedAddress, writeProxyHeader } from "#agent/protocol/proxy-header.ts";
import { ByteBuffer } from "#agent/proxy/buffers/byte-buffer.ts";
import { PostTunnel } from "./post-tunnel.ts";

/** The preamble for one client. */
export interface PreambleBytes {
  readonly bytes: Uint8Array;
  /** True if no data may follow before the other side has accepted. */
  readonly awaitsResponse: boolean;
  /** True if the connection is tunnelled in the bodies of a POST and its response. */
  readonly isPost?: boolean;
}

/** Builds the preambles for the connections of one cluster. */
export class UpstreamPreamble {
  readonly #greeting: Preamble;
  readonly #hostAddress: string;

  /** `hostAddress` is reported for clients that have only a loopback address. */
  constructor(greeting: Preamble, hostAddress: string) {
    this.#greeting = greeting;
    this.#hostAddress = hostAddress;
  }

  /** Returns the preamble for an opaque connection. */
  forTcp(from: ProxiedAddress, to: ProxiedAddress): PreambleBytes {
    if (this.#greeting.is === "proxy_header") return this.#header(this.#greeting.version, from, to);
    const { to: target, by } = this.#greeting;
    const isPost = by === "POST";
    const line = isPost ? "POST / HTTP/1.1" : `CONNECT ${target} HTTP/1.1`;
    const framing = isPost ? "transfer-encoding: chunked\r\n" : "";
    const text = `${line}\r\nhost: ${target}\r\n${framing}\r\n`;
    return { bytes: bytesOf(text), awaitsResponse: true, isPost };
  }

  /** Returns undefined for a tunnel, because HTTP requests are not tunnelled. */
  forHttp(from: ProxiedAddress, to: ProxiedAddress): PreambleBytes | undefined {
    const greeting = this.#greeting;
    return greeting.is === "tunnel" ? undefined : this.#header(greeting.version, from, to);
  }

  #header(version: 1 | 2, from: ProxiedAddress, to: ProxiedAddress): PreambleBytes {
    const isOfNoHost = isLoopback(from.address) || isVirtual(from.address);
    const client = isOfNoHost ? { ...from, address: this.#hostAddress } : from;
    return { bytes: writeProxyHeader(version, client, to), awaitsResponse: false };
  }
}

export const dialWithPreamble = (
  network: Network,
  target: DialTarget,
  preamble: PreambleBytes | undefined,
  handler: StreamHandler,
): Stream => {
  if (preamble === undefined) return network.dial(target, handler);
  const isBelow = target.is === "plain" && (target.tls ?? target.wireProtocol) !== undefined;
  return isBelow && !preamble.awaitsResponse
    ? network.dial({ ...target, preamble: preamble.bytes }, handler)
    : network.dial(target, new PreambleSender(preamble, handler));
};

const REFUSED: CloseReason = { is: "connect_failed", code: "tunnel_refused" };

class PreambleSender implements StreamHandler {
  readonly #preamble: PreambleBytes;
  readonly #next: StreamHandler;
  readonly #response = new ByteBuffer();
  readonly #head = new ResponseHead();
  #sentBytes = 0;
  #isDone = false;

  constructor(preamble: PreambleBytes, next: StreamHandler) {
    this.#preamble = preamble;
    this.#next = next;
  }

  onOpen(stream: Stream): void {
    this.onWritable(stream);
  }

  onWritable(stream: Stream): void {
    const { bytes, awaitsResponse } = this.#preamble;
    if (this.#isDone || this.#sentBytes === bytes.length) return;
    this.#sentBytes += stream.write(bytes, this.#sentBytes, bytes.length);
    if (this.#sentBytes === bytes.length && !awaitsResponse) this.#finish(stream, 0);
  }

  onData(stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (this.#isDone) return;
    this.#response.add(bytes, start, end);
    if (!this.#preamble.awaitsResponse) return;
    const stop = this.#response.peek((buffered, from, to) =>
      this.#readAcceptance(buffered, from, to),
    );
    if (stop === NEED_MORE) return;
    if (stop < 0) this.#refuse(stream);
    else this.#finish(stream, stop);
  }

  /** Hands over the stream. Buffered bytes from `start` on belong to the client. */
  #finish(stream: Stream, start: number): void {
    this.#isDone = true;
    const next = this.#preamble.isPost ? new PostTunnel(stream, this.#head, this.#next) : stream;
    next.handler = this.#next;
    this.#next.onOpen(next);
    const { length } = this.#response;
    // The response to a POST may have no body and so be complete already.
    if (start < length || this.#preamble.isPost === true)
      stream.handler.onData(stream, this.#response.take(), start, length);
  }

  #refuse(stream: Stream): void {
    this.#isDone = true;
    stream.reset();
    this.#next.onClose(stream, REFUSED);
  }

  onEnd(stream: Stream): void {
    if (!this.#isDone) this.#refuse(stream);
  }

  onClose(stream: Stream, reason: CloseReason): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#next.onClose(stream, reason.is === "connect_failed" ? reason : REFUSED);
  }

  /**
   * Returns the end offset of a 2xx response head, NEED_MORE, or another negative number if the
   * tunnel was rejected.
   */
  #readAcceptance(bytes: Uint8Array, start: number, end: number): number {
    const head = this.#head;
    const isConnect = this.#preamble.isPost !== true;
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
