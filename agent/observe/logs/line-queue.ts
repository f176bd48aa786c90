// A bounded queue of log lines for one destination, with one write in flight. A slow destination
// loses lines and has no other effect.
import type { Timer, Timers } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { LineWriter } from "#agent/base/log.ts";

export interface LineQueueConfig {
  /** Queue capacity. Further lines are dropped. */
  readonly bytesMax: number;
}

export interface LineQueueDeps {
  readonly writer: LineWriter;
  readonly timers: Timers;
  onDropped(lines: number): void;
  /** Called once for a series of failures. */
  onFailing(reason: string): void;
  /** `lost` counts the lines dropped since `onFailing`. */
  onRecovered(lost: number): void;
}

const RETRY_MS = 1_000;
/** A larger buffer is released after its write. */
const REUSED_BYTES_MAX = 1_048_576;
const LINE_FEED = 10;
const EMPTY: Buffer = Buffer.alloc(0);

export class LineQueue {
  readonly #config: LineQueueConfig;
  readonly #deps: LineQueueDeps;
  /** The queued lines are #pending[0..#length). */
  #pending = EMPTY;
  #length = 0;
  /** The buffer of the last completed write. */
  #spare = EMPTY;
  #writing: Promise<void> | undefined;
  #pause: Timer | undefined;
  #lost = 0;
  /** The current write error. Undefined while writes succeed. */
  failure: string | undefined;

  constructor(config: LineQueueConfig, deps: LineQueueDeps) {
    this.#config = config;
    this.#deps = deps;
  }

  /** Copies as many whole lines as fit, and drops the others. */
  add(lines: Uint8Array): void {
    const room = this.#config.bytesMax - this.#length;
    const fitting = lines.subarray(0, room).lastIndexOf(LINE_FEED) + 1;
    this.#reserve(this.#length + fitting);
    this.#pending.set(lines.subarray(0, fitting), this.#length);
    this.#length += fitting;
    if (this.#writing === undefined && this.#pause === undefined) this.#write();
    if (fitting < lines.length)
      this.#fail(lines.subarray(fitting), this.failure ?? "the destination is too slow");
  }

  #reserve(length: number): void {
    if (length <= this.#pending.length) return;
    const isSpareEnough = length <= this.#spare.length;
    const larger = isSpareEnough ? this.#spare : Buffer.alloc(2 ** Math.ceil(Math.log2(length)));
    this.#pending.copy(larger, 0, 0, this.#length);
    this.#pending = larger;
    this.#spare = EMPTY;
  }

  #takePending(): Buffer {
    const lines = this.#pending.subarray(0, this.#length);
    this.#pending = EMPTY;
    this.#length = 0;
    return lines;
  }

  /** Tries once to write the queued lines. It may never resolve, so the caller needs a timeout. */
  async flush(): Promise<void> {
    await this.#writing;
    if (this.#writing === undefined) this.#write();
    await this.#writing;
  }

  /** Drops the queued lines and closes the writer. */
  close(): void {
    this.#pause?.cancel();
    this.#deps.onDropped(countLines(this.#takePending()));
    this.#deps.writer.close?.();
  }

  #write(): void {
    this.#pause?.cancel();
    this.#pause = undefined;
    if (this.#length === 0) return;
    const opening = this.#deps.writer.open?.();
    // Lines stay in the queue while the destination cannot be opened.
    const written =
      opening === undefined
        ? this.#send()
        : opening.then(
            () => this.#send(),
            (cause: unknown) => this.#fail(EMPTY, cause),
          );
    this.#writing = written?.then(() => {
      this.#writing = undefined;
      if (this.failure === undefined) this.#write();
      else this.#pause = this.#deps.timers.after(RETRY_MS, () => this.#write());
    });
  }

  /** Returns undefined if the write was synchronous, which a log line just before exit requires. */
  #send(): Promise<void> | undefined {
    const buffer = this.#pending;
    const lines = this.#takePending();
    const lost = this.#lost;
    const written = (): void => {
      if (buffer.length <= REUSED_BYTES_MAX) this.#spare = buffer;
      if (this.failure === undefined || this.#lost > lost) return;
      this.failure = undefined;
      this.#lost = 0;
      this.#deps.onRecovered(lost);
    };
    const writing = this.#deps.writer.write(lines);
    if (writing === undefined) written();
    return writing?.then(written, (cause: unknown) => this.#fail(lines, cause));
  }

  #fail(lines: Uint8Array, cause: unknown): void {
    const [isFirstFailure, count] = [this.failure === undefined, countLines(lines)];
    this.failure = messageOf(cause);
    this.#lost += count;
    this.#deps.onDropped(count);
    if (isFirstFailure) this.#deps.onFailing(this.failure);
  }
}

function countLines(lines: Uint8Array): number {
  let count = 0;
  for (let at = lines.indexOf(LINE_FEED); at >= 0; at = lines.indexOf(LINE_FEED, at + 1)) count++;
  return count;
}
