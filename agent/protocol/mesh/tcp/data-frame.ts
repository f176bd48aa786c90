// Data frames of an opaque connection between two agents. The framing lets the end of the stream be
// signalled inside TLS (ADR 24):
//
//   length (24 bits, big-endian) | that many bytes
//
// Length 0 ends this direction, and no data follows it. Payloads are delivered as they arrive and
// are never buffered. A resumable stream also has control frames (control-frame.ts).
import { assert } from "../../../base/assert.ts";
import type { Stream } from "../../../base/net/net.ts";
import { type Control, controlOf } from "./control-frame.ts";

export const HEADER_BYTES = 3;
/** A greater length is a control frame, or invalid. */
export const FRAME_BYTES_MAX = 262_144;
/**
 * Size of a payload that is copied because there is no room for a header before it. It is one whole
 * TLS record, because a partly written one must be offered again unchanged.
 */
const STAGED_BYTES_MAX = 16_384;

/** Allocates the buffer for such copies. Its contents do not survive a call. */
export const stageForOpaque = (): Uint8Array => new Uint8Array(HEADER_BYTES + STAGED_BYTES_MAX);

/** Removes the frame headers from received bytes. */
export class OpaqueFrameReader {
  /** The range of the payload in the bytes given to the last read(). Empty if there was none. */
  start = 0;
  end = 0;
  /** True once the peer's end frame has arrived. */
  hasEnded = false;
  /** Control frames read so far. The caller removes them. */
  controls: Control[] | undefined;
  /** Remaining bytes of the current frame. */
  #left = 0;
  #length = 0;
  #headerBytes = 0;
  #control: Control | undefined;

  get isInFrame(): boolean {
    return this.#left > 0 || this.#headerBytes > 0;
  }

  /**
   * Compacts the payload within bytes[start..end), after its first piece. Returns false on a
   * protocol error.
   */
  read(bytes: Uint8Array, start: number, end: number): boolean {
    let at = start;
    let from = -1;
    let to = start;
    while (at < end) {
      if (this.#left === 0 || this.#control !== undefined) {
        if (!this.#takeByte(bytes[at++] as number)) return false;
        continue;
      }
      const until = Math.min(end, at + this.#left);
      this.#left -= until - at;
      if (from < 0) {
        from = at;
        to = until;
      } else {
        bytes.copyWithin(to, at, until);
        to += until - at;
      }
      at = until;
    }
    this.start = from < 0 ? start : from;
    this.end = to;
    return true;
  }

  #takeByte(byte: number): boolean {
    const control = this.#control;
    if (control === undefined) return this.#takeHeaderByte(byte);
    control.body[control.body.length - this.#left--] = byte;
    this.#endControl(control);
    return true;
  }

  #takeHeaderByte(byte: number): boolean {
    const length = (this.#length << 8) | byte;
    this.#length = length;
    if (++this.#headerBytes < HEADER_BYTES) return true;
    this.#length = 0;
    this.#headerBytes = 0;
    if (length > FRAME_BYTES_MAX) return this.#beginControl(length);
    if (this.hasEnded) return false;
    this.#left = length;
    this.hasEnded = length === 0;
    return true;
  }

  #beginControl(header: number): boolean {
    const control = controlOf(header);
    if (control === undefined) return false;
    this.#control = control;
    this.#left = control.body.length;
    this.#endControl(control);
    return true;
  }

  #endControl(control: Control): void {
    if (this.#left > 0) return;
    this.#control = undefined;
    this.controls ??= [];
    this.controls.push(control);
  }
}

/**
 * Writes each frame's header and payload in one write. A frame cannot change once it was offered,
 * because TLS may have encrypted its start and expects the same bytes again.
 */
export class OpaqueFrameWriter {
  /**
   * Unwritten payload bytes of the current frame. The next field counts its unwritten header bytes.
   */
  #left = 0;
  #headerLeft = 0;
  #length = 0;
  #isEnding = false;
  #isBlocked = false;

  /** True if the current frame is only partly written. */
  get isInFrame(): boolean {
    return this.#left > 0;
  }
  get frameBytesLeft(): number {
    return this.#left;
  }

  /**
   * Returns how many of bytes[start..end) the stream accepted. The bytes before `start` are
   * temporarily overwritten with a header and then restored.
   */
  write(
    stream: Stream,
    bytes: Uint8Array,
    start: number,
    end: number,
    stage: () => Uint8Array,
  ): number {
    let at = start;
    this.#isBlocked = false;
    while (at < end && !this.#isBlocked) {
      if (this.#left === 0) this.#begin(Math.min(end - at, FRAME_BYTES_MAX));
      const until = Math.min(end, at + this.#left);
      const written = this.#writePart(stream, bytes, at, until, stage);
      this.#left -= written;
      at += written;
    }
    return at - start;
  }

  /**
   * Writes the end frame and returns true once it is fully written. Call it only between frames,
   * and write nothing afterwards.
   */
  writeEnd(stream: Stream, stage: () => Uint8Array): boolean {
    assert(this.#left === 0, "an opaque stream must not end in the middle of a data frame");
    if (!this.#isEnding) this.#begin(0);
    this.#isEnding = true;
    if (this.#headerLeft > 0) this.#writeStaged(stream, NOTHING, 0, 0, stage());
    return this.#headerLeft === 0;
  }

  #begin(length: number): void {
    this.#left = length;
    this.#length = length;
    this.#headerLeft = HEADER_BYTES;
  }

  #writePart(
    stream: Stream,
    bytes: Uint8Array,
    start: number,
    end: number,
    stage: () => Uint8Array,
  ): number {
    if (this.#headerLeft === 0) {
      const written = stream.write(bytes, start, end);
      this.#isBlocked = written < end - start;
      return written;
    }
    return start < HEADER_BYTES
      ? this.#writeStaged(stream, bytes, start, end, stage())
      : this.#writeBorrowed(stream, bytes, start, end);
  }

  #writeBorrowed(stream: Stream, bytes: Uint8Array, start: number, end: number): number {
    const from = start - HEADER_BYTES;
    const [a, b, c] = [bytes[from], bytes[from + 1], bytes[from + 2]] as [number, number, number];
    this.#putHeader(bytes, from);
    const written = this.#count(
      stream.write(bytes, start - this.#headerLeft, end),
      this.#headerLeft + end - start,
    );
    bytes[from] = a;
    bytes[from + 1] = b;
    bytes[from + 2] = c;
    return written;
  }

  #writeStaged(
    stream: Stream,
    bytes: Uint8Array,
    start: number,
    end: number,
    stage: Uint8Array,
  ): number {
    const length = Math.min(end - start, STAGED_BYTES_MAX);
    this.#putHeader(stage, 0);
    if (length > 0) stage.set(bytes.subarray(start, start + length), HEADER_BYTES);
    const from = HEADER_BYTES - this.#headerLeft;
    return this.#count(stream.write(stage, from, HEADER_BYTES + length), this.#headerLeft + length);
  }

  #putHeader(bytes: Uint8Array, at: number): void {
    bytes[at] = this.#length >>> 16;
    bytes[at + 1] = this.#length >>> 8;
    bytes[at + 2] = this.#length;
  }

  /** Returns how many of the written bytes were payload. */
  #count(written: number, offered: number): number {
    this.#isBlocked = written < offered;
    const ofHeader = Math.min(written, this.#headerLeft);
    this.#headerLeft -= ofHeader;
    return written - ofHeader;
  }
}

const NOTHING = new Uint8Array(0);
