// Buffers a connection's outgoing frames, so that those of many streams go out in one write at the
// end of the loop iteration. DATA frames wait for room below OUT_BYTES; other frames are always
// accepted. A peer that provokes such frames without reading is disconnected at OUT_BYTES_MAX.
import { assert } from "#agent/base/assert.ts";
import { NO_BYTES, writeWord } from "#agent/base/bytes.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { BUFFER_BYTES_MIN, type WindowBudget } from "#agent/base/net/window-budget.ts";
import { copy } from "#agent/protocol/http2/hpack/copy.ts";
import { FLAG, FRAME, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, writeFrameHeader } from "./frame.ts";
import type { FrameBuffers } from "./frame-buffers.ts";

const OUT_BYTES = 65_536;
const OUT_BYTES_MAX = 262_144;
/** This much is flushed at once, so that the peer can start while we continue. */
const FLUSH_BYTES = 32_768;
/** If a peer that does not read leaves at most this much, it moves to an array of its own size. */
const WAITING_BYTES = 16_384;

export interface WriterDeps {
  readonly buffers: FrameBuffers;
  readonly budget: Pick<WindowBudget, "addBacklog" | "bufferBytesMax">;
  soon(task: () => void): void;
  /** Called when OUT_BYTES_MAX is exceeded. Never called during a call from a stream's owner. */
  onOverflow(): void;
}

export class FrameWriter {
  readonly #deps: WriterDeps;
  #stream: Stream | undefined;
  /** Frames are built in [0, #end). */
  bytes: Uint8Array = NO_BYTES;
  #start = 0;
  #end = 0;
  #isDue = false;
  #isBlocked = false;
  #isOver = false;
  #backlogBytes = 0;
  /** Offset of the flags of the last DATA frame while it is unsent, or -1. */
  #lastFlagsAt = -1;
  #lastStream = 0;
  readonly #flushTask = (): void => this.flush();

  constructor(deps: WriterDeps) {
    this.#deps = deps;
  }

  /** Starts writing to the stream. */
  open(stream: Stream): void {
    this.#stream = stream;
    if (this.#end > 0) this.#flushSoon();
  }

  /** A copy of the bytes that the stream has not accepted. */
  get unsent(): Uint8Array {
    return this.bytes.slice(this.#start, this.#end);
  }

  stop(): void {
    this.#isOver = true;
    this.#releaseBuffer();
    this.#countBacklog();
  }

  /** How many bytes of content may be sent now. */
  get room(): number {
    return this.#isBlocked ? 0 : OUT_BYTES - this.#end - FRAME_HEADER_BYTES;
  }

  /** True if the buffer is full although the peer is reading. */
  get isFull(): boolean {
    return !this.#isBlocked && this.room <= 0;
  }

  /** Writes the connection preface. */
  preface(bytes: Uint8Array): void {
    const at = this.#reserve(bytes.length);
    this.bytes.set(bytes, at);
    this.#end = at + bytes.length;
  }

  /** Starts a frame and returns the offset of its payload in `bytes`. */
  frame(kind: number, flags: number, stream: number, length: number): number {
    const at = this.#reserve(FRAME_HEADER_BYTES + length);
    writeFrameHeader(this.bytes, at, length, kind, flags, stream);
    this.#end = at + FRAME_HEADER_BYTES + length;
    this.#flushSoon();
    return at + FRAME_HEADER_BYTES;
  }

  /** Writes a frame with a 32-bit payload: RST_STREAM or WINDOW_UPDATE. */
  word(kind: number, stream: number, value: number): void {
    const at = this.frame(kind, 0, stream, 4);
    writeWord(this.bytes, at, value);
  }

  data(stream: number, bytes: Uint8Array, start: number, end: number, isLast: boolean): void {
    for (let at = start; at < end; ) {
      const until = Math.min(end, at + FRAME_BYTES_MAX);
      const flags = isLast && until === end ? FLAG.endStream : 0;
      const to = this.frame(FRAME.data, flags, stream, until - at);
      copy(bytes, at, until, this.bytes, to);
      this.#lastFlagsAt = to - FRAME_HEADER_BYTES + 4;
      this.#lastStream = stream;
      at = until;
    }
    // Smaller writes leave less behind when the peer stops reading.
    if (this.#end >= BUFFER_BYTES_MIN / 2 && this.#end >= this.#deps.budget.bufferBytesMax / 2)
      this.flush();
  }

  /** Sets END_STREAM on the stream's last unsent DATA frame, or sends an empty one. */
  end(stream: number): void {
    if (this.#lastFlagsAt >= 0 && this.#lastStream === stream) {
      this.bytes[this.#lastFlagsAt] = FLAG.endStream;
      this.#lastFlagsAt = -1;
    } else this.frame(FRAME.data, FLAG.endStream, stream, 0);
  }

  /**
   * Reserves room for a header block and returns its offset. endBlock() must follow immediately.
   */
  beginBlock(bytesMax: number): number {
    return this.#reserve(FRAME_HEADER_BYTES + bytesMax) + FRAME_HEADER_BYTES;
  }

  /**
   * Finishes the block, which ends at `end`, as a HEADERS frame plus CONTINUATION frames if it is
   * too long.
   */
  endBlock(stream: number, end: number, isLast: boolean): void {
    assert(end <= this.bytes.length, "a header block fits the room that was reserved for it");
    const start = this.#end + FRAME_HEADER_BYTES;
    const ends = isLast ? FLAG.endStream : 0;
    const length = end - start;
    if (length <= FRAME_BYTES_MAX) {
      writeFrameHeader(
        this.bytes,
        this.#end,
        length,
        FRAME.headers,
        ends | FLAG.endHeaders,
        stream,
      );
      this.#end = end;
    } else this.#splitBlock(stream, start, end, ends);
    if (this.#end >= FLUSH_BYTES && !this.#isBlocked) this.flush();
    else this.#flushSoon();
  }

  #splitBlock(stream: number, start: number, end: number, ends: number): void {
    const block = this.bytes.slice(start, end);
    for (let at = 0; at < block.length; at += FRAME_BYTES_MAX) {
      const until = Math.min(block.length, at + FRAME_BYTES_MAX);
      const kind = at === 0 ? FRAME.headers : FRAME.continuation;
      const flags = (at === 0 ? ends : 0) | (until === block.length ? FLAG.endHeaders : 0);
      const to = this.frame(kind, flags, stream, until - at);
      copy(block, at, until, this.bytes, to);
    }
  }

  #reserve(length: number): number {
    const end = this.#end + length;
    if (this.#end > OUT_BYTES_MAX && !this.#isOver) this.#overflow();
    if (end > this.bytes.length) this.#grow(end);
    return this.#end;
  }

  #overflow(): void {
    this.#isOver = true;
    this.#deps.soon(() => this.#deps.onOverflow());
  }

  #grow(bytes: number): void {
    const before = this.bytes;
    this.bytes = this.#deps.buffers.take(Math.max(bytes, 2 * before.length));
    if (this.#end > 0) this.bytes.set(before.subarray(0, this.#end));
    this.#deps.buffers.give(before);
    this.#countBacklog();
  }

  #countBacklog(): void {
    const waits = this.#isBlocked && !this.#isOver;
    const bytes = waits ? Math.max(0, this.bytes.length - BUFFER_BYTES_MIN) : 0;
    if (bytes !== this.#backlogBytes) this.#deps.budget.addBacklog(bytes - this.#backlogBytes);
    this.#backlogBytes = bytes;
  }

  #releaseBuffer(): void {
    this.#deps.buffers.give(this.bytes);
    this.bytes = NO_BYTES;
    this.#start = 0;
    this.#end = 0;
  }

  #flushSoon(): void {
    if (this.#isDue || this.#isBlocked || this.#stream === undefined) return;
    this.#isDue = true;
    this.#deps.soon(this.#flushTask);
  }

  /** Writes as much as the stream accepts. onWritable follows for the rest. */
  flush(): void {
    this.#isDue = false;
    if (this.#stream === undefined || this.#end === 0) return;
    this.#lastFlagsAt = -1;
    this.#start += this.#stream.write(this.bytes, this.#start, this.#end);
    this.#isBlocked = this.#start < this.#end;
    if (this.#isBlocked) this.#compact();
    else this.#releaseBuffer();
    this.#countBacklog();
  }

  #compact(): void {
    const { bytes } = this;
    const left = this.#end - this.#start;
    if (left <= WAITING_BYTES && bytes.length > 2 * left) {
      this.bytes = bytes.slice(this.#start, this.#end);
      this.#deps.buffers.give(bytes);
    } else if (this.#start < left) return;
    else bytes.copyWithin(0, this.#start, this.#end);
    this.#end = left;
    this.#start = 0;
  }
}
