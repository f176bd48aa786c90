// Lingering close of a client HTTP/2 connection: sends the last frames, half-closes, and waits up
// to LINGER_MS. Closing at once while bytes still arrive would cause a reset, which can discard
// frames that the peer has not read.
import type { Timer, Timers } from "#agent/base/clock.ts";
import type { Stream, StreamHandler } from "#agent/base/net/net.ts";

const LINGER_MS = 1_000;

export class GracefulClose implements StreamHandler {
  readonly #stream: Stream;
  readonly #deadline: Timer;
  #rest: Uint8Array;

  /** `rest` holds the bytes that the stream has not accepted yet. */
  constructor(stream: Stream, rest: Uint8Array, timers: Timers) {
    this.#stream = stream;
    this.#rest = rest;
    this.#deadline = timers.after(LINGER_MS, () => stream.close());
    stream.handler = this;
    this.onWritable();
  }

  onWritable(): void {
    if (this.#rest.length > 0)
      this.#rest = this.#rest.subarray(this.#stream.write(this.#rest, 0, this.#rest.length));
    if (this.#rest.length === 0) this.#stream.endWrite();
  }
  onOpen(): void {}
  onData(): void {}
  onEnd(): void {
    this.#deadline.cancel();
    this.#stream.close();
  }
  onClose(): void {
    this.#deadline.cancel();
  }
}
