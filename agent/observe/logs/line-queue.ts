// A bounded queue of log lines for one destination, with one write in flight. A slow destination
// loses lines and has no other effect.
import type { Timer, Timers } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { LineWriter } from "#agent/base/log.ts";

export interface LineQueueConfig {
  /** Queue capacity. Further lines are dropped. */
  readonly charsMax: number;
  /** Delay after an asynchronous write, during which lines are batched. */
  readonly batchDelayMs: number;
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

export class LineQueue {
  readonly #config: LineQueueConfig;
  readonly #deps: LineQueueDeps;
  #pending = "";
  #writing: Promise<void> | undefined;
  #pause: Timer | undefined;
  #lost = 0;
  /** The current write error. Undefined while writes succeed. */
  failure: string | undefined;

  constructor(config: LineQueueConfig, deps: LineQueueDeps) {
    this.#config = config;
    this.#deps = deps;
  }

  add(lines: string): void {
    if (this.#pending.length + lines.length > this.#config.charsMax) {
      this.#fail(lines, this.failure ?? "the destination is too slow");
      return;
    }
    this.#pending += lines;
    if (this.#writing === undefined && this.#pause === undefined) this.#write();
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
    this.#deps.onDropped(countLines(this.#pending));
    this.#pending = "";
    this.#deps.writer.close?.();
  }

  #write(): void {
    this.#pause?.cancel();
    this.#pause = undefined;
    if (this.#pending === "") return;
    const opening = this.#deps.writer.open?.();
    // Lines stay in the queue while the destination cannot be opened.
    const written =
      opening === undefined
        ? this.#send()
        : opening.then(
            () => this.#send(),
            (cause: unknown) => this.#fail("", cause),
          );
    this.#writing = written?.then(() => {
      this.#writing = undefined;
      const pauseMs = this.failure === undefined ? this.#config.batchDelayMs : RETRY_MS;
      this.#pause = this.#deps.timers.after(pauseMs, () => this.#write());
    });
  }

  /** Returns undefined if the write was synchronous, which a log line just before exit requires. */
  #send(): Promise<void> | undefined {
    const [lines, lost] = [this.#pending, this.#lost];
    this.#pending = "";
    const written = (): void => {
      if (this.failure === undefined || this.#lost > lost) return;
      this.failure = undefined;
      this.#lost = 0;
      this.#deps.onRecovered(lost);
    };
    const writing = this.#deps.writer.write(lines);
    if (writing === undefined) written();
    return writing?.then(written, (cause: unknown) => this.#fail(lines, cause));
  }

  #fail(lines: string, cause: unknown): void {
    const [isFirstFailure, count] = [this.failure === undefined, countLines(lines)];
    this.failure = messageOf(cause);
    this.#lost += count;
    this.#deps.onDropped(count);
    if (isFirstFailure) this.#deps.onFailing(this.failure);
  }
}

function countLines(lines: string): number {
  let count = 0;
  for (let at = lines.indexOf("\n"); at >= 0; at = lines.indexOf("\n", at + 1)) count++;
  return count;
}
