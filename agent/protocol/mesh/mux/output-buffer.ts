// The frames of a mux session, from their creation until the peer acknowledges them. Sent frames stay
// where they were built, so retaining them costs a stream nothing. They are sorted by stream only if
// the session is lost.
//
//   full chunks ... | current chunk: acknowledged | sent | [start, end) unsent | free
import { addTo } from "#agent/base/add-to.ts";
import { concat, NO_BYTES, readWord } from "#agent/base/bytes.ts";
import type { WindowBudget } from "#agent/base/net/window-budget.ts";
import { FRAME, FRAME_HEADER_BYTES } from "./frame.ts";

/** The current chunk grows to this size. Further chunks count against the budget. */
const CHUNK_BYTES = 294_912;
/** Covers the base windows of 45 transfers. An idle thread frees them. */
const FREE_CHUNKS_MAX = 40;
/** Only control frames fill more chunks than the budget allows. */
const EXCESS_CHUNKS_MAX = 4;

export interface OutputBufferDeps {
  readonly budget: WindowBudget;
  /** The unused chunks of the whole thread. */
  readonly freeChunks: Uint8Array[];
}

/** Offsets count the bytes of all frames since the session began. */
interface FullChunk {
  readonly bytes: Uint8Array;
  readonly offset: number;
  readonly length: number;
}

export class OutputBuffer {
  /** The current chunk. append() may replace it. */
  bytes: Uint8Array = NO_BYTES;
  start = 0;
  end = 0;
  ackedOffset = 0;
  /** Names the share of the budget. Set it before the first append(). */
  peer = "";
  readonly #deps: OutputBufferDeps;
  readonly #full: FullChunk[] = [];
  /** The offset of bytes[0]. */
  #offset = 0;
  #excessChunks = 0;

  constructor(deps: OutputBufferDeps) {
    this.#deps = deps;
  }

  get endOffset(): number {
    return this.#offset + this.end;
  }
  /** Bytes that were sent and are not acknowledged. */
  get inFlightBytes(): number {
    return this.#offset + this.start - this.ackedOffset;
  }
  /** True if data must wait for an acknowledgement. */
  get isFull(): boolean {
    return this.#excessChunks > 0 && this.inFlightBytes >= CHUNK_BYTES;
  }
  /** True if the peer provokes frames without acknowledging them. */
  get hasOverflowed(): boolean {
    return this.#excessChunks > EXCESS_CHUNKS_MAX;
  }

  /** Adds `length` bytes to the unsent ones, and returns their index in `bytes`. */
  append(length: number): number {
    if (this.end + length > this.bytes.length) this.#makeRoom(length);
    this.end += length;
    return this.end - length;
  }

  /** Frees the next `length` bytes. Returns false if fewer were sent. */
  acknowledge(length: number): boolean {
    if (length > this.inFlightBytes) return false;
    this.ackedOffset += length;
    this.#freeUpTo(this.ackedOffset);
    if (this.ackedOffset === this.endOffset) this.#moveTo(this.bytes, this.end);
    return true;
  }

  /**
   * Returns a copy of the payloads that are not acknowledged, by stream id. A peer that has
   * acknowledged part of a frame garbles only bytes that were meant for it.
   */
  unackedPayloads(): Map<number, Uint8Array> {
    const chunks = [...this.#full, { bytes: this.bytes, offset: this.#offset, length: this.end }];
    const frames = concat(
      chunks.map(({ bytes, offset, length }) =>
        bytes.subarray(Math.max(0, this.ackedOffset - offset), length),
      ),
    );
    return payloadsIn(frames);
  }

  /** The same for one stream. Empty beyond one chunk, because a peer can cause a call for each stream. */
  unackedPayloadOf(id: number): Uint8Array {
    if (this.#full.length > 0) return NO_BYTES;
    return payloadsIn(this.bytes.subarray(this.#unackedAt, this.end), id).get(id) ?? NO_BYTES;
  }

  /** Shrinks the current chunk to its contents. */
  releaseMemory(): void {
    const from = this.#unackedAt;
    if (this.bytes.length > this.end - from) this.#moveTo(new Uint8Array(this.end - from), from);
  }

  clear(): void {
    this.start = this.end;
    this.acknowledge(this.inFlightBytes);
    this.bytes = NO_BYTES;
  }

  get #unackedAt(): number {
    return Math.max(0, this.ackedOffset - this.#offset);
  }

  #makeRoom(length: number): void {
    const from = this.#unackedAt;
    const needed = this.end - from + length;
    if (2 * needed <= this.bytes.length) this.#moveTo(this.bytes, from);
    else if (4 * needed < CHUNK_BYTES) this.#moveTo(new Uint8Array(1_024 + 4 * needed), from);
    else if (from === this.start || this.bytes.length < CHUNK_BYTES)
      this.#moveTo(this.#takeChunk(needed), from);
    else {
      this.#retainCurrent();
      this.#moveTo(this.#takeChunk(this.end - this.start + length), this.start);
    }
  }

  #takeChunk(length: number): Uint8Array {
    if (length > CHUNK_BYTES) return new Uint8Array(length);
    return this.#deps.freeChunks.pop() ?? new Uint8Array(CHUNK_BYTES);
  }

  /** Makes `chunk` the current one, with the bytes from `from` on. */
  #moveTo(chunk: Uint8Array, from: number): void {
    if (chunk !== this.bytes) chunk.set(this.bytes.subarray(from, this.end));
    else if (from < this.end) chunk.copyWithin(0, from, this.end);
    this.bytes = chunk;
    this.#offset += from;
    this.start -= from;
    this.end -= from;
  }

  #retainCurrent(): void {
    const { budget } = this.#deps;
    const missing = this.bytes.length - budget.acquire(this.peer, this.bytes.length);
    budget.charge(this.peer, missing);
    this.#excessChunks = missing > 0 ? this.#excessChunks + 1 : 0;
    this.#full.push({ bytes: this.bytes, offset: this.#offset, length: this.start });
  }

  #freeUpTo(offset: number): void {
    const { budget, freeChunks } = this.#deps;
    for (let chunk = this.#full[0]; chunk !== undefined; chunk = this.#full[0]) {
      if (chunk.offset + chunk.length > offset) return;
      this.#full.shift();
      this.#excessChunks = Math.max(0, this.#excessChunks - 1);
      budget.release(this.peer, chunk.bytes.length);
      if (freeChunks.length < FREE_CHUNKS_MAX) freeChunks.push(chunk.bytes);
    }
  }
}

function payloadsIn(frames: Uint8Array, onlyId?: number): Map<number, Uint8Array> {
  const pieces = new Map<number, Uint8Array[]>();
  for (let at = 0; at + FRAME_HEADER_BYTES <= frames.length; ) {
    const word = readWord(frames, at);
    const id = readWord(frames, at + 4);
    const next = at + FRAME_HEADER_BYTES + (word >>> 8);
    if ((word & 255) === FRAME.data && id === (onlyId ?? id))
      addTo(pieces, id, frames.subarray(at + FRAME_HEADER_BYTES, next));
    at = next;
  }
  return new Map([...pieces].map(([id, payloads]) => [id, concat(payloads)]));
}
