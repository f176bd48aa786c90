// Tunnels a TCP connection through an HTTP POST, as Envoy does for `protocol: POST`. Sent bytes
// form the request body, and received bytes are the response body. Only for relays, which buffer
// bytes that arrive while they are paused.
import { bytesOf, concat, NO_BYTES } from "#agent/base/bytes.ts";
import type { CloseReason, Stream, StreamHandler } from "#agent/base/net/net.ts";
import { BodyReader, type Framing } from "#agent/protocol/http1/body.ts";

const CRLF = bytesOf("\r\n");
const LAST_CHUNK = bytesOf("0\r\n\r\n");

export class PostTunnel implements Stream, StreamHandler {
  handler: StreamHandler;
  readonly mesh = undefined;
  readonly #stream: Stream;
  readonly #response = new BodyReader();
  /** Bytes accepted by write() but not yet by the underlying stream. */
  #unsent: Uint8Array = NO_BYTES;
  #isClosing = false;
  #hasReportedEnd = false;

  /**
   * On `stream`, the request head has been sent and the response head has been read. `framing` is
   * that of the response.
   */
  constructor(stream: Stream, framing: Framing, handler: StreamHandler) {
    this.#stream = stream;
    this.handler = handler;
    this.#response.begin(framing);
    stream.handler = this;
  }

  get isOpen(): boolean {
    return this.#stream.isOpen;
  }
  get localEnd(): string | undefined {
    return this.#stream.localEnd;
  }
  get liveness(): Stream["liveness"] {
    return this.#stream.liveness;
  }
  get peerAddress(): string {
    return this.#stream.peerAddress;
  }
  get peerPort(): number {
    return this.#stream.peerPort;
  }

  write(bytes: Uint8Array, start: number, end: number): number {
    if (start === end || this.#unsent.length > 0) return 0;
    const size = bytesOf(`${(end - start).toString(16)}\r\n`);
    this.#send(concat([size, bytes.subarray(start, end), CRLF]));
    return end - start;
  }

  #send(bytes: Uint8Array): void {
    const whole = this.#unsent.length === 0 ? bytes : concat([this.#unsent, bytes]);
    this.#unsent = whole.subarray(this.#stream.write(whole, 0, whole.length));
  }

  endWrite(): void {
    this.#send(LAST_CHUNK);
  }
  pause(): void {
    this.#stream.pause();
  }
  resume(): void {
    this.#stream.resume();
  }
  close(): void {
    this.#isClosing = true;
    if (this.#unsent.length === 0) this.#stream.close();
  }
  reset(): void {
    this.#isClosing = true;
    this.#stream.reset();
  }

  onOpen(): void {}

  onWritable(): void {
    if (this.#unsent.length > 0) this.#send(NO_BYTES);
    if (this.#unsent.length > 0) return;
    if (this.#isClosing) this.#stream.close();
    else this.handler.onWritable(this);
  }

  onData(_: Stream, bytes: Uint8Array, start: number, end: number): void {
    const response = this.#response;
    for (let at = start; at < end && !response.isDone && !this.#isClosing; ) {
      at = response.nextContent(bytes, at, end);
      if (at < 0) {
        this.#fail();
        return;
      }
      const { contentStart, contentEnd } = response;
      if (contentStart < contentEnd) this.handler.onData(this, bytes, contentStart, contentEnd);
    }
    if (response.isDone) this.#reportEnd();
  }

  #reportEnd(): void {
    if (this.#hasReportedEnd || this.#isClosing) return;
    this.#hasReportedEnd = true;
    this.handler.onEnd(this);
  }

  onEnd(): void {
    if (this.#response.end()) this.#reportEnd();
    else this.#fail();
  }

  /** The response body is truncated or malformed. */
  #fail(): void {
    this.#stream.reset();
    this.onClose(this.#stream, { is: "failed", code: "EPROTO" });
  }

  onClose(_: Stream, reason: CloseReason): void {
    if (!this.#isClosing) this.handler.onClose(this, reason);
    this.#isClosing = true;
  }
}
