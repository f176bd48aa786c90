// A queue of copied bytes that a virtual connection's reader is not ready for. Content is stored
// without framing and fills each chunk. The flow control windows therefore bound the memory, even
// if content arrives byte by byte.
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { FRAME_BYTES_MAX } from "./frames/frame.ts";
import type { FrameBuffers } from "./frames/frame-buffers.ts";

/**
 * `text` is a head or the end of a body. The others count for flow control, and `chunked` content
 * gets its framing at delivery.
 */
export type ChunkKind = "text" | "content" | "chunked";

export interface QueuedChunk {
  readonly kind: ChunkKind;
  readonly bytes: Uint8Array;
  end: number;
}

export class ChunkQueue {
  readonly #chunks: QueuedChunk[] = [];
  readonly #chunkBytesMax: number;
  readonly #buffers: FrameBuffers;

  /** The caller may return the bytes of a removed chunk to `buffers`. */
  constructor(chunkBytesMax: number, buffers: FrameBuffers) {
    this.#buffers = buffers;
    this.#chunkBytesMax = chunkBytesMax;
  }

  get isEmpty(): boolean {
    return this.#chunks.length === 0;
  }

  add(bytes: Uint8Array, start: number, end: number, kind: ChunkKind): void {
    for (let at = start; at < end; ) {
      let last = this.#chunks.at(-1);
      if (last?.kind !== kind || this.#roomIn(last) === 0) {
        const size = Math.min(end - at, FRAME_BYTES_MAX);
        last = { kind, bytes: this.#buffers.take(size), end: 0 };
        this.#chunks.push(last);
      }
      const count = Math.min(end - at, this.#roomIn(last));
      copyBytes(bytes, at, at + count, last.bytes, last.end);
      last.end += count;
      at += count;
    }
  }

  #roomIn({ bytes, end }: QueuedChunk): number {
    return Math.min(bytes.length, this.#chunkBytesMax) - end;
  }

  shift(): QueuedChunk | undefined {
    return this.#chunks.shift();
  }

  takeAll(): readonly QueuedChunk[] {
    return this.#chunks.splice(0);
  }

  /** Discards all chunks and returns their flow-controlled bytes. */
  clear(): number {
    return this.takeAll().reduce((sum, { kind, end }) => (kind === "text" ? sum : sum + end), 0);
  }
}
