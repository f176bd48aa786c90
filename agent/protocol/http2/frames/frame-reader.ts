// Splits a connection's bytes into HTTP/2 frames (RFC 9113 4.1). A frame that arrives whole is
// delivered in place. One that arrives in pieces is copied into a buffer of at most
// FRAME_BYTES_MAX.
import { copyBytes } from "#agent/base/copy-bytes.ts";
import {
  FRAME,
  FRAME_BYTES_MAX,
  FRAME_HEADER_BYTES,
  type Frame,
  readFrameHeader,
} from "./frame.ts";
import { FrameBuffers } from "./frame-buffers.ts";

export interface FrameEvents {
  /**
   * The payload is bytes[start..end); `start` may be any offset. `isLast`: no received bytes
   * follow, so [end, end + EDIT_HEADROOM) may be overwritten.
   */
  onFrame(
    frame: Readonly<Frame>,
    bytes: Uint8Array,
    start: number,
    end: number,
    isLast: boolean,
  ): void;
  /** Called for a frame that exceeds our maximum frame size. */
  onTooLong(frame: Readonly<Frame>): void;
}

export class FrameReader {
  readonly #events: FrameEvents;
  readonly #buffers: FrameBuffers;
  readonly #frame: Frame = { length: 0, kind: 0, flags: 0, stream: 0 };
  readonly #header = new Uint8Array(FRAME_HEADER_BYTES);
  #headerBytes = 0;
  /** Buffer for a payload that arrives in pieces, sized by its frame header. */
  #payload: Uint8Array | undefined;
  #payloadBytes = 0;
  #isStopped = false;

  constructor(events: FrameEvents, buffers = new FrameBuffers()) {
    this.#buffers = buffers;
    this.#events = events;
  }

  /** Number of complete frames so far. */
  frames = 0;

  /**
   * True if a frame is incomplete. DATA payloads are excepted, because content may arrive
   * arbitrarily slowly.
   */
  get isWithinFrame(): boolean {
    return (
      this.#headerBytes > 0 || (this.#payload !== undefined && this.#frame.kind !== FRAME.data)
    );
  }

  /** Stops all further events, including those of the current read(). */
  stop(): void {
    this.#isStopped = true;
    this.#payload = undefined;
  }

  read(bytes: Uint8Array, start: number, end: number): void {
    let at = start;
    while (at < end && !this.#isStopped) {
      at = this.#payload === undefined ? this.#take(bytes, at, end) : this.#gather(bytes, at, end);
    }
  }

  /** Reads a frame header, and the payload if it is complete. Returns the offset to continue at. */
  #take(bytes: Uint8Array, start: number, end: number): number {
    let at = start;
    if (this.#headerBytes === 0 && end - at >= FRAME_HEADER_BYTES) {
      readFrameHeader(bytes, at, this.#frame);
      at += FRAME_HEADER_BYTES;
    } else {
      while (at < end && this.#headerBytes < FRAME_HEADER_BYTES)
        this.#header[this.#headerBytes++] = bytes[at++] as number;
      if (this.#headerBytes < FRAME_HEADER_BYTES) return at;
      this.#headerBytes = 0;
      readFrameHeader(this.#header, 0, this.#frame);
    }
    const { length } = this.#frame;
    if (length > FRAME_BYTES_MAX) {
      this.#events.onTooLong(this.#frame);
      this.#isStopped = true;
    } else if (end - at >= length) {
      this.frames++;
      this.#events.onFrame(this.#frame, bytes, at, at + length, at + length === end);
      return at + length;
    } else this.#payload = this.#buffers.take(length);
    return at;
  }

  #gather(bytes: Uint8Array, start: number, end: number): number {
    const payload = this.#payload as Uint8Array;
    const { length } = this.#frame;
    const count = Math.min(end - start, length - this.#payloadBytes);
    copyBytes(bytes, start, start + count, payload, this.#payloadBytes);
    this.#payloadBytes += count;
    if (this.#payloadBytes === length) {
      this.#payload = undefined;
      this.#payloadBytes = 0;
      this.frames++;
      this.#events.onFrame(this.#frame, payload, 0, length, false);
      this.#buffers.give(payload);
    }
    return start + count;
  }
}
