// The output of a mux session. All frames of one loop iteration go out in one write, so many
// streams share a TLS record, a packet and a system call.
//
// While the connection is blocked, bulk data yields: streams with large writes wait and are served
// round robin, and small writes still join the output.
import { copyBytes } from "../../../base/copy-bytes.ts";
import type { Stream } from "../../../base/net/net.ts";
import { NO_BYTES } from "../../../base/net/relay-state.ts";
import {
  FRAME,
  FRAME_HEADER_BYTES,
  type FrameKind,
  PAYLOAD_BYTES_MAX,
  WORD_BYTES,
  writeFrameHeader,
  writeWord,
} from "./frame.ts";

/** One TLS record's worth is flushed at once, so that the peer can start while we continue. */
const FLUSH_BYTES = 16_384;
const SMALL_WRITE_BYTES = 4_096;
/** Small writes also wait once the output has this size, so that they cannot starve large ones. */
const DATA_BYTES_MAX = 98_304;
/** The limit with control frames. Only a peer that provokes them without reading reaches it. */
const OUT_BYTES_MAX = 262_144;

export interface BlockedWriter {
  writable(): void;
}

export interface FrameWriterDeps {
  soon(task: () => void): void;
  /** The peer must be disconnected. Never called during a call from a stream's owner. */
  onOverflow(): void;
}

export class FrameWriter {
  /** Undefined before the connection has opened, and after it has closed. */
  connection: Stream | undefined;
  /** True while the connection accepts no more bytes. */
  isBlocked = false;
  /** In the order of their turns. */
  readonly waiting = new Set<BlockedWriter>();
  readonly #deps: FrameWriterDeps;
  #out: Uint8Array = NO_BYTES;
  #start = 0;
  #end = 0;
  #isFlushDue = false;
  readonly #flushTask = (): void => {
    this.#isFlushDue = false;
    if (!this.isBlocked) this.#flush();
  };

  constructor(deps: FrameWriterDeps) {
    this.#deps = deps;
  }

  get hasUnsent(): boolean {
    return this.#end > 0;
  }

  /**
   * Returns how many of bytes[start..end) were accepted. If not all, add the stream to `waiting`.
   */
  writeData(stream: number, bytes: Uint8Array, start: number, end: number): number {
    let at = start;
    while (at < end && this.#accepts(end - at)) {
      const length = Math.min(end - at, PAYLOAD_BYTES_MAX);
      const to = this.#append(FRAME.data, stream, length); // this may replace #out
      copyBytes(bytes, at, at + length, this.#out, to);
      at += length;
      if (this.#end >= FLUSH_BYTES && !this.isBlocked) this.#flush();
    }
    return at - start;
  }

  #accepts(bytes: number): boolean {
    if (this.connection === undefined) return false;
    return !this.isBlocked || (bytes <= SMALL_WRITE_BYTES && this.#end < DATA_BYTES_MAX);
  }

  /** A number is sent as a word. */
  writeControl(kind: FrameKind, stream: number, payload: Uint8Array | number = NO_BYTES): void {
    if (this.connection === undefined) return;
    const isWord = typeof payload === "number";
    const at = this.#append(kind, stream, isWord ? WORD_BYTES : payload.length);
    if (isWord) writeWord(this.#out, at, payload);
    else if (payload.length > 0) this.#out.set(payload, at);
    if (this.#end <= OUT_BYTES_MAX) return;
    this.close();
    this.#deps.soon(() => this.#deps.onOverflow());
  }

  /** Writes the output, and gives the waiting streams their turns. */
  proceed(): void {
    this.#flush();
    for (const stream of this.waiting) {
      if (this.isBlocked || this.connection === undefined) return;
      this.waiting.delete(stream);
      stream.writable();
    }
  }

  /** Frees the buffer if it is empty. */
  releaseMemory(): void {
    if (this.#end === 0) this.#out = NO_BYTES;
  }

  /** Discards the output. Later frames are ignored. */
  close(): void {
    this.connection = undefined;
    this.#start = 0;
    this.#end = 0;
    this.releaseMemory();
  }

  /** Writes a frame header, reserves room for the payload, and returns the payload's offset. */
  #append(kind: FrameKind, stream: number, length: number): number {
    const at = this.#end;
    const end = at + FRAME_HEADER_BYTES + length;
    if (end > this.#out.length) this.#grow(end);
    writeFrameHeader(this.#out, at, { length, kind, stream });
    this.#end = end;
    if (!this.#isFlushDue && !this.isBlocked) {
      this.#isFlushDue = true;
      this.#deps.soon(this.#flushTask);
    }
    return at + FRAME_HEADER_BYTES;
  }

  #grow(bytes: number): void {
    const larger = new Uint8Array(Math.max(1_024, bytes + (bytes >> 1)));
    larger.set(this.#out.subarray(0, this.#end));
    this.#out = larger;
  }

  #flush(): void {
    if (this.connection === undefined || this.#end === 0) return;
    this.#start += this.connection.write(this.#out, this.#start, this.#end);
    this.isBlocked = this.#start < this.#end;
    if (this.isBlocked) return;
    this.#start = 0;
    this.#end = 0;
  }
}
