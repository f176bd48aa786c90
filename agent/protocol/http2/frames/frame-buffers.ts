// A per-thread pool of buffers for outgoing frames, incomplete frames and queued content. An idle
// connection holds none, and nothing is allocated in steady state. Without the pool, buffers that
// wait for a slow peer would survive until a full garbage collection.
import {
  BUFFER_BYTES_MIN,
  FIXED_WINDOWS,
  freeIfLimited,
  type WindowBudget,
} from "#agent/base/net/window-budget.ts";
import { FRAME_BYTES_MAX } from "./frame.ts";

/** The last is more than one loop iteration builds before flushing (frame-writer.ts). */
const CLASSES: readonly number[] = [BUFFER_BYTES_MIN, FRAME_BYTES_MAX, 65_536];
/** Free buffers of each class beyond this size are garbage collected. */
const FREE_BYTES_MAX = 1 << 20;

export class FrameBuffers {
  readonly #free: Uint8Array[][] = CLASSES.map(() => []);
  readonly #budget: WindowBudget;

  constructor(budget = FIXED_WINDOWS) {
    this.#budget = budget;
  }

  /** Returns a buffer of at least `bytes` bytes. Its contents are not cleared. */
  take(bytes: number): Uint8Array {
    for (let i = 0; i < CLASSES.length; i++) {
      const size = CLASSES[i] as number;
      if (bytes <= size) return this.#free[i]?.pop() ?? new Uint8Array(size);
    }
    return new Uint8Array(bytes);
  }

  /** Returns a buffer to the pool. It must not be used afterwards. */
  give(buffer: Uint8Array): void {
    if (freeIfLimited(buffer, this.#budget)) return;
    for (let i = 0; i < CLASSES.length; i++) {
      const free = this.#free[i] as Uint8Array[];
      if (buffer.length === CLASSES[i] && free.length * buffer.length < FREE_BYTES_MAX)
        free.push(buffer);
    }
  }
}
