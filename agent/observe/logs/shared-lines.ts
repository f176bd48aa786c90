// Passes the access log lines for one destination from a data thread to the main thread, through a
// double buffer in shared memory (docs/design/telemetry.md). Neither thread waits for the other.
//
// One word holds the active half and its length. The data thread copies a line to the end of that
// half, and publishes it with a compare-and-swap. The main thread switches halves, and then reads
// the old one. It therefore sees only whole lines, also if the data thread dies.
//
// The main thread polls until it finds no lines. Only the next line after that needs a message.
import { copyBytes } from "#agent/base/copy-bytes.ts";
import type { LogLine } from "#agent/contracts/logs/log-line.ts";

/** The header's words. */
const STATE = 0;
const DROPPED = 1;
const HEADER_BYTES = 8;
/** The bits of STATE. */
const HALF = 1;
const IS_POLLED = 2;
const LENGTH_SHIFT = 2;
const LINE_FEED = 10;

/** The main thread reads a batch of this size without a delay. */
const BATCH_BYTES = 262_144;
/** The capacity of a half doubles while the main thread is late. At the limit, lines are dropped. */
const CAPACITY_BYTES_MIN = 2 * BATCH_BYTES;
export const CAPACITY_BYTES_MAX = 4_194_304;

type Line = Pick<LogLine, "bytes" | "length">;

export class SharedLines {
  /** Bytes in each half. */
  readonly capacity: number;
  readonly #header: Int32Array;
  readonly #bytes: Uint8Array;

  constructor(memory: SharedArrayBuffer) {
    this.#header = new Int32Array(memory, 0, 2);
    this.#bytes = new Uint8Array(memory, HEADER_BYTES);
    this.capacity = this.#bytes.length >> 1;
  }

  /** Appends the line and a line feed. With `needs_read`, the caller notifies the main thread. */
  append({ bytes, length }: Line): "added" | "needs_read" | "full" {
    for (;;) {
      const state = Atomics.load(this.#header, STATE);
      const unread = state >> LENGTH_SHIFT;
      if (unread + length >= this.capacity) return "full";
      const at = (state & HALF) * this.capacity + unread;
      copyBytes(bytes, 0, length, this.#bytes, at);
      this.#bytes[at + length] = LINE_FEED;
      const next = state + ((length + 1) << LENGTH_SHIFT);
      if (Atomics.compareExchange(this.#header, STATE, state, next) !== state) continue;
      const isFirst = unread === 0 && (state & IS_POLLED) === 0;
      const fillsBatch = unread <= BATCH_BYTES && unread + length >= BATCH_BYTES;
      return isFirst || fillsBatch ? "needs_read" : "added";
    }
  }

  countDropped(): void {
    Atomics.add(this.#header, DROPPED, 1);
  }

  /** Removes the unread lines, which are valid until the next call. If there are any, poll again. */
  take(): { readonly lines: Uint8Array; readonly dropped: number } {
    const state = Atomics.load(this.#header, STATE);
    const half = state & HALF;
    const next = (half ^ HALF) | (state >> LENGTH_SHIFT > 0 ? IS_POLLED : 0);
    const length = Atomics.exchange(this.#header, STATE, next) >> LENGTH_SHIFT;
    const start = half * this.capacity;
    const dropped = Atomics.exchange(this.#header, DROPPED, 0);
    return { lines: this.#bytes.subarray(start, start + length), dropped };
  }
}

/** The data thread's notifications to the main thread. */
export type LinesEvent =
  /** Further lines go to `memory`, if there is one. The old memory may have unread lines. */
  | { readonly is: "replaced"; readonly memory: SharedArrayBuffer | undefined }
  | { readonly is: "needs_read" };

/** The data thread's side. It allocates the memory for the first line. */
export class LineProducer {
  readonly #notify: (event: LinesEvent) => void;
  #lines: SharedLines | undefined;

  constructor(notify: (event: LinesEvent) => void) {
    this.#notify = notify;
  }

  /** Copies the line, or counts it as dropped. */
  add(line: Line): void {
    const lines = this.#lines ?? this.#allocate(CAPACITY_BYTES_MIN);
    const outcome = lines.append(line);
    if (outcome === "added") return;
    if (outcome === "needs_read") this.#notify({ is: outcome });
    else if (lines.capacity === CAPACITY_BYTES_MAX) lines.countDropped();
    else {
      this.#allocate(2 * lines.capacity);
      this.add(line);
    }
  }

  /** Releases the memory if it has grown. */
  shrink(): void {
    if (this.#lines?.capacity !== CAPACITY_BYTES_MIN) this.release();
  }

  release(): void {
    if (this.#lines !== undefined) this.#notify({ is: "replaced", memory: undefined });
    this.#lines = undefined;
  }

  #allocate(capacity: number): SharedLines {
    const memory = new SharedArrayBuffer(HEADER_BYTES + 2 * capacity);
    this.#lines = new SharedLines(memory);
    this.#notify({ is: "replaced", memory });
    return this.#lines;
  }
}
