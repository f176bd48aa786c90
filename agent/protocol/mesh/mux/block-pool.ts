// A pool of blocks for data that a stream is not ready to receive. Without it, the blocks would
// survive a collection or two before delivery, and only a full garbage collection would free them.
import { PAYLOAD_BYTES_MAX } from "./frame.ts";

/** Smaller pieces get exact-size copies, so buffered data uses at most twice its size in memory. */
const BLOCK_FROM = PAYLOAD_BYTES_MAX / 2;
/** 4 MiB of free blocks; the rest is garbage collected. */
const FREE_MAX = 256;

export interface PooledChunk {
  readonly bytes: Uint8Array;
  start: number;
  readonly end: number;
}

/** One per thread. */
export class BlockPool {
  readonly #free: Uint8Array[] = [];

  /** Copies up to PAYLOAD_BYTES_MAX bytes. Call give() once the copy is delivered or discarded. */
  copy(bytes: Uint8Array, start: number, end: number): PooledChunk {
    const length = end - start;
    if (length < BLOCK_FROM) return { bytes: bytes.slice(start, end), start: 0, end: length };
    const block = this.#free.pop() ?? new Uint8Array(PAYLOAD_BYTES_MAX);
    block.set(bytes.subarray(start, end));
    return { bytes: block, start: 0, end: length };
  }

  /** Drops the free blocks, for a thread that is idle. */
  release(): void {
    this.#free.length = 0;
  }

  /** Returns a piece to the pool, exactly once. Another stream may reuse its bytes immediately. */
  give({ bytes }: PooledChunk): void {
    if (bytes.length === PAYLOAD_BYTES_MAX && this.#free.length < FREE_MAX) this.#free.push(bytes);
  }
}
