// A pool of byte buffers in size classes, for unsent bytes, incomplete heads and requests stored
// for a retry. Buffers are returned after use, so an idle connection holds none. Large ones
// count as backlog while they are in use.
import {
  BUFFER_BYTES_MIN,
  freeIfLimited,
  limitsReads,
  type WindowBudget,
} from "#agent/base/net/window-budget.ts";

/**
 * The last three fit an HTTP/2 frame, a read, and the two reads that an upload retains for a retry,
 * with the bytes that the agent adds.
 */
const CLASSES = [256, 1024, 2048, 3072, 4096, 8192, 17_408, 73_728, 131_072] as const;
/**
 * Maximum free buffers per size class; the rest is garbage collected. Each in-flight request holds
 * one of the smallest, and a few HTTP/2 connections can have hundreds in flight. Each stream of a
 * blocked mux session holds one read.
 */
const FREE_MAX = [1024, 1024, 256, 256, 256, 128, 128, 256, 32] as const;

type Budget = Pick<WindowBudget, "addBacklog" | "allowsRetryBuffers" | "bufferBytesMax">;

export class BufferPool {
  readonly #free: Uint8Array[][] = CLASSES.map(() => []);
  /** Test builds overwrite returned buffers to expose use after free. */
  readonly #poisons: boolean;
  readonly #budget: Budget;

  constructor(config: { poisons: boolean }, budget: Budget) {
    this.#budget = budget;
    this.#poisons = config.poisons;
  }

  /** Returns a buffer of at least `bytes` bytes. Its contents are not cleared. */
  take(bytes: number): Uint8Array {
    const buffer = this.#allocate(bytes);
    if (buffer.length > BUFFER_BYTES_MIN) this.#budget.addBacklog(buffer.length);
    return buffer;
  }

  /** False if the backlog leaves no room for a buffer of this size that holds only sent bytes. */
  mayRetain(bytes: number, isForRetry: boolean): boolean {
    if (bytes <= BUFFER_BYTES_MIN) return true;
    return isForRetry ? this.#budget.allowsRetryBuffers : !limitsReads(this.#budget);
  }

  #allocate(bytes: number): Uint8Array {
    for (let i = 0; i < CLASSES.length; i++) {
      const size = CLASSES[i] as number;
      if (bytes <= size) return this.#free[i]?.pop() ?? new Uint8Array(size);
    }
    return new Uint8Array(bytes);
  }

  /** Drops the free buffers of the two largest classes. */
  releaseMemory(): void {
    for (const free of this.#free.slice(-2)) free.length = 0;
  }

  give(buffer: Uint8Array): void {
    if (buffer.length > BUFFER_BYTES_MIN) this.#budget.addBacklog(-buffer.length);
    if (freeIfLimited(buffer, this.#budget)) {
      this.releaseMemory();
      return;
    }
    if (this.#poisons) buffer.fill(0xdb);
    const at = CLASSES.indexOf(buffer.length as (typeof CLASSES)[number]);
    const free = this.#free[at];
    if (free !== undefined && free.length < (FREE_MAX[at] ?? 0)) free.push(buffer);
  }
}
