// A queue of copied chunks that a virtual connection's reader is not ready for. Small chunks are
// coalesced, so content that arrives byte by byte has little overhead. Flow control windows limit
// the total size.

export interface QueuedChunk {
  readonly bytes: Uint8Array;
  end: number;
  /** The bytes of this chunk that count against the peer's flow control window. */
  content: number;
}

const COALESCE_BYTES = 4_096;

export class ChunkQueue {
  #pieces: QueuedChunk[] = [];

  get isEmpty(): boolean {
    return this.#pieces.length === 0;
  }

  add(bytes: Uint8Array, start: number, end: number, content: number): void {
    const length = end - start;
    let last = this.#pieces.at(-1);
    if (last === undefined || last.bytes.length - last.end < length) {
      last = { bytes: new Uint8Array(Math.max(length, COALESCE_BYTES)), end: 0, content: 0 };
      this.#pieces.push(last);
    }
    last.bytes.set(bytes.subarray(start, end), last.end);
    last.end += length;
    last.content += content;
  }

  takeAll(): readonly QueuedChunk[] {
    const pieces = this.#pieces;
    this.#pieces = [];
    return pieces;
  }

  /** Discards all chunks and returns their flow-controlled bytes. */
  clear(): number {
    return this.takeAll().reduce((sum, { content }) => sum + content, 0);
  }
}
