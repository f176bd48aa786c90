// A per-thread pool of buffers for building frames. A connection returns its buffer once the frames
// are written, at the end of the loop iteration. So an idle connection holds none, and nothing is
// allocated in steady state.

/** More than one iteration builds before flushing (FLUSH_BYTES in frame-writer.ts). */
const BUFFER_BYTES = 65_536;
/**
 * 1 MiB of free buffers; the rest is garbage collected. One loop iteration may fill a buffer for
 * each client and server connection.
 */
const FREE_MAX = 16;

export class WriteBuffers {
  readonly #free: Uint8Array[] = [];

  /** Returns a buffer of at least `bytes` bytes. Its contents are not cleared. */
  take(bytes: number): Uint8Array {
    if (bytes > BUFFER_BYTES) return new Uint8Array(bytes);
    return this.#free.pop() ?? new Uint8Array(BUFFER_BYTES);
  }

  /** Returns a buffer to the pool. It must not be used afterwards. */
  give(buffer: Uint8Array): void {
    const isOurs = buffer.length === BUFFER_BYTES;
    if (isOurs && this.#free.length < FREE_MAX) this.#free.push(buffer);
  }
}
