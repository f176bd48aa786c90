// Holds the data that a stream's owner is not ready to receive, in pooled blocks. Without the pool,
// blocks would survive a collection or two, and only a full garbage collection would free them.
import { concat } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { BUFFER_BYTES_MIN } from "#agent/base/net/window-budget.ts";

const BLOCK_BYTES = BUFFER_BYTES_MIN;
/** 4 MiB of free blocks. The rest is garbage collected. */
const FREE_MAX = 1_024;

export class ReceiveBuffer {
  length = 0;
  /** All but the last are full. */
  readonly #blocks: Uint8Array[] = [];
  readonly #free: Uint8Array[];

  /** `free` holds the unused blocks of the whole thread. */
  constructor(free: Uint8Array[]) {
    this.#free = free;
  }

  add(bytes: Uint8Array, start: number, end: number): void {
    for (let at = start; at < end; ) {
      const used = this.length % BLOCK_BYTES;
      if (used === 0) this.#blocks.push(this.#free.pop() ?? new Uint8Array(BLOCK_BYTES));
      const count = Math.min(end - at, BLOCK_BYTES - used);
      copyBytes(bytes, at, at + count, this.#blocks.at(-1) as Uint8Array, used);
      this.length += count;
      at += count;
    }
  }

  /** Moves whole blocks, with up to `bytesMax` bytes, to to[at..]. Returns the count of bytes. */
  shift(to: Uint8Array, at: number, bytesMax: number): number {
    let moved = 0;
    while (this.length > 0 && moved + BLOCK_BYTES <= bytesMax) {
      const block = this.#blocks.shift() as Uint8Array;
      const count = Math.min(this.length, BLOCK_BYTES);
      copyBytes(block, 0, count, to, at + moved);
      this.length -= count;
      moved += count;
      this.#give(block);
    }
    return moved;
  }

  /** Returns a copy of the contents. The unused end of the last block may hold other streams' data. */
  toBytes(): Uint8Array {
    return concat(this.#blocks.map((block, i) => block.subarray(0, this.length - i * BLOCK_BYTES)));
  }

  clear(): void {
    for (const block of this.#blocks.splice(0)) this.#give(block);
    this.length = 0;
  }

  #give(block: Uint8Array): void {
    if (this.#free.length < FREE_MAX) this.#free.push(block);
  }
}
