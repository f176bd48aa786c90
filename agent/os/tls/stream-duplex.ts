// Adapts a Stream to a Node Duplex, for the runtime's TLS to run over. Received bytes are copied.
// Written bytes are buffered until the stream has accepted them all.
import { Duplex } from "node:stream";
import type { CloseReason, Stream, StreamHandler } from "#agent/base/net/net.ts";
import type { Loop } from "#agent/os/loop/loop.ts";

/** The stream is paused when more than this is received but unread. */
const UNREAD_BYTES_MAX = 65_536;
/** One TLS record. After a chunk of 64,000 bytes, Deno's TLS can report the end before the last bytes. */
const CHUNK_BYTES_MAX = 16_384;

/**
 * Takes ownership of the stream. After every event it yields to the runtime, so that TLS makes
 * progress.
 */
export class StreamDuplex extends Duplex {
  readonly #loop: Loop;
  readonly #stream: Stream;
  #isWanted = true;
  #isSuspended = false;
  #unsent: Uint8Array | undefined;
  #whenSent: (() => void) | undefined;
  /** Called whenever the stream has accepted all pending bytes. */
  onAllSent: () => void = () => {};
  /** Called once, when the peer first sends data. If it closes before that, the stream is destroyed. */
  onFirst: (() => void) | undefined;

  constructor(loop: Loop, stream: Stream) {
    super({ allowHalfOpen: true, readableHighWaterMark: UNREAD_BYTES_MAX, emitClose: true });
    this.#loop = loop;
    this.#stream = stream;
    stream.handler = this.#handler();
  }

  #handler(): StreamHandler {
    return {
      onOpen: () => {},
      onData: (stream, bytes, start, end) => {
        this.#notifyFirst();
        // Copied first, because the plaintext may be delivered from the same region.
        const copy = Buffer.from(bytes.slice(start, end).buffer);
        for (let at = 0; at < copy.length; at += CHUNK_BYTES_MAX)
          this.#isWanted = this.push(copy.subarray(at, at + CHUNK_BYTES_MAX));
        if (!this.#isWanted) stream.pause();
        this.#loop.yieldSoon();
      },
      onWritable: () => this.#send(),
      onEnd: () => {
        // Deno's TLS would wait for its handshake timeout.
        if (this.onFirst !== undefined) this.destroy();
        else this.push(null);
        this.#loop.yieldSoon();
      },
      onClose: (_stream, reason) => {
        this.destroy(failureOf(reason));
        this.#loop.yieldSoon();
      },
    };
  }

  #notifyFirst(): void {
    const callback = this.onFirst;
    this.onFirst = undefined;
    callback?.();
  }

  override _read(): void {
    this.#isWanted = true;
    if (!this.#isSuspended) this.#stream.resume();
  }

  /** Stops reading until resumeReading(), regardless of the reader's demand. */
  suspendReading(): void {
    this.#isSuspended = true;
    this.#stream.pause();
  }
  resumeReading(): void {
    this.#isSuspended = false;
    if (this.#isWanted) this.#stream.resume();
  }

  override _write(chunk: Uint8Array, _encoding: unknown, done: () => void): void {
    this.#unsent = chunk;
    this.#whenSent = done;
    this.#send();
  }

  #send(): void {
    const unsent = this.#unsent;
    if (unsent === undefined) return;
    const written = this.#stream.write(unsent, 0, unsent.length);
    this.#loop.yieldSoon();
    if (written < unsent.length) {
      this.#unsent = unsent.subarray(written);
      return;
    }
    this.#unsent = undefined;
    const done = this.#whenSent;
    this.#whenSent = undefined;
    done?.();
    if (this.writableLength === 0) this.onAllSent();
  }

  override _final(done: () => void): void {
    this.#stream.endWrite();
    done();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    if (error === null) this.#stream.close();
    else this.#stream.reset();
    done(error);
  }
}

function failureOf(reason: CloseReason): Error | undefined {
  if (reason.is === "ended") return undefined;
  return Object.assign(new Error(`the connection failed: ${reason.code}`), { code: reason.code });
}
