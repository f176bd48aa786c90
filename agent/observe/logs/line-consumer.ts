// Reads the data threads' access log lines from shared memory, on the main thread. See
// shared-lines.ts.
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import type { LogDestination } from "#agent/policy/telemetry.ts";
import { type LinesEvent, SharedLines } from "./shared-lines.ts";

/** Minimum time between two reads, unless a batch is full. A line after a pause is read at once. */
export const READ_INTERVAL_MS = 50;

export interface LineConsumerDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  /** `lines` is valid only during the call. `dropped` counts the lines that did not fit. */
  write(lines: Uint8Array, dropped: number, to: LogDestination): void;
}

interface Source {
  readonly thread: number;
  readonly to: LogDestination;
  readonly shared: SharedLines;
}

export class LineConsumer {
  readonly #deps: LineConsumerDeps;
  readonly #sources = new Map<string, Source>();
  #nextReadMs = Number.NEGATIVE_INFINITY;
  #timer: Timer | undefined;

  constructor(deps: LineConsumerDeps) {
    this.#deps = deps;
  }

  /** `thread` is a serial number, which a replacement does not reuse. */
  onEvent(thread: number, to: LogDestination, event: LinesEvent): void {
    const { clock, timers } = this.#deps;
    const waitMs = event.is === "first_line" ? this.#nextReadMs - clock.nowMs() : 0;
    if (waitMs > 0) this.#timer ??= timers.after(waitMs, () => this.read(), 0);
    else this.read();
    if (event.is !== "replaced") return;
    const key = JSON.stringify([thread, to]);
    if (event.memory === undefined) this.#sources.delete(key);
    else this.#sources.set(key, { thread, to, shared: new SharedLines(event.memory) });
  }

  onThreadExit(thread: number): void {
    this.read();
    for (const [key, source] of this.#sources)
      if (source.thread === thread) this.#sources.delete(key);
  }

  /** Reads the lines of all threads now. */
  read(): void {
    this.#timer?.cancel();
    this.#timer = undefined;
    for (const { shared, to } of this.#sources.values()) {
      const { lines, dropped } = shared.take();
      if (lines.length + dropped === 0) continue;
      this.#nextReadMs = this.#deps.clock.nowMs() + READ_INTERVAL_MS;
      this.#deps.write(lines, dropped, to);
    }
  }
}
