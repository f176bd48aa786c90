// Splits a mux session's bytes into frames, however they arrive. Data payloads are delivered as
// they come and are never buffered.
import {
  FRAME,
  FRAME_HEADER_BYTES,
  type Frame,
  RESUME_BYTES,
  type Role,
  readFrameHeader,
} from "./frame.ts";

export interface FrameEvents {
  /** Called at the start of a data frame, before its payload. */
  onDataFrame(stream: number, length: number): void;
  /** Delivers bytes[start..end) of the current frame. */
  onPayload(bytes: Uint8Array, start: number, end: number): void;
  /** Called for frames other than data. The whole payload starts at bytes[at]. */
  onFrame(frame: Readonly<Frame>, bytes: Uint8Array, at: number): void;
}

export class FrameReader {
  /** The bytes of all whole frames since the owner last cleared this. */
  wholeBytes = 0;
  readonly #events: FrameEvents;
  readonly #sender: Role;
  readonly #frame: Frame = { length: 0, kind: FRAME.data, stream: 0 };
  /** Buffer for a header or a control frame's payload that arrives in pieces. */
  readonly #partial = new Uint8Array(RESUME_BYTES);
  #partialBytes = 0;
  /** Remaining payload bytes of the current frame. */
  #payloadLeft = 0;
  #isStopped = false;

  constructor(sender: Role, events: FrameEvents) {
    this.#sender = sender;
    this.#events = events;
  }

  /** Stops all further events, including those of the current read(). */
  stop(): void {
    this.#isStopped = true;
  }

  /** Returns false on a protocol error. */
  read(bytes: Uint8Array, start: number, end: number): boolean {
    let at = start;
    while (at < end && !this.#isStopped) {
      const next = this.#isInData ? this.#pass(bytes, at, end) : this.#take(bytes, at, end);
      if (next < 0) return false;
      at = next;
    }
    return true;
  }

  get #isInData(): boolean {
    return this.#payloadLeft > 0 && this.#frame.kind === FRAME.data;
  }

  /** Delivers a data frame's payload. */
  #pass(bytes: Uint8Array, at: number, end: number): number {
    const until = Math.min(end, at + this.#payloadLeft);
    this.#payloadLeft -= until - at;
    if (this.#payloadLeft === 0) this.wholeBytes += FRAME_HEADER_BYTES + this.#frame.length;
    this.#events.onPayload(bytes, at, until);
    return until;
  }

  /**
   * Reads a header or a control frame's payload, in place or piece by piece. Returns a negative
   * number on a protocol error.
   */
  #take(bytes: Uint8Array, at: number, end: number): number {
    const wanted = this.#payloadLeft > 0 ? this.#payloadLeft : FRAME_HEADER_BYTES;
    if (this.#partialBytes === 0 && end - at >= wanted)
      return this.#whole(bytes, at) ? at + wanted : -1;
    const count = this.#gather(bytes, at, end, wanted);
    if (this.#partialBytes === wanted) {
      this.#partialBytes = 0;
      if (!this.#whole(this.#partial, 0)) return -1;
    }
    return at + count;
  }

  #gather(bytes: Uint8Array, at: number, end: number, wanted: number): number {
    const count = Math.min(end - at, wanted - this.#partialBytes);
    for (let i = 0; i < count; i++) this.#partial[this.#partialBytes + i] = bytes[at + i] as number;
    this.#partialBytes += count;
    return count;
  }

  #whole(bytes: Uint8Array, at: number): boolean {
    const frame = this.#frame;
    if (this.#payloadLeft > 0) {
      this.#payloadLeft = 0;
      this.#onControlFrame(bytes, at);
      return true;
    }
    if (!readFrameHeader(bytes, at, frame, this.#sender)) return false;
    this.#payloadLeft = frame.length;
    if (frame.kind === FRAME.data) this.#events.onDataFrame(frame.stream, frame.length);
    else if (frame.length === 0) this.#onControlFrame(bytes, at);
    return true;
  }

  #onControlFrame(bytes: Uint8Array, at: number): void {
    this.wholeBytes += FRAME_HEADER_BYTES + this.#frame.length;
    this.#events.onFrame(this.#frame, bytes, at);
  }
}
