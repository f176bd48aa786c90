// Reads the data threads' access log lines from shared memory, on the main thread. See
// shared-lines.ts.
import { SLACK_MS, type Timer, type Timers } from "#agent/base/clock.ts";
import type { LogDestination } from "#agent/policy/telemetry.ts";
import { type LinesEvent, SharedLines } from "./shared-lines.ts";

/**
 * A line that follows another waits in shared memory for up to this time. That is the flush interval
 * of Istio's proxies, and the main thread wakes that often anyway.
 */
export const POLL_INTERVAL_MS = 1_000;

export interface LineConsumerDeps {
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
  #timer: Timer | undefined;

  constructor(deps: LineConsumerDeps) {
    this.#deps = deps;
  }

  /** `thread` is a serial number, which a replacement does not reuse. */
  onEvent(thread: number, to: LogDestination, event: LinesEvent): void {
    const key = JSON.stringify([thread, to]);
    // An early read of the other sources would find no lines, and so end their polling.
    const source = this.#sources.get(key);
    if (source !== undefined) this.#readSource(source);
    if (event.is !== "replaced") return;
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
    for (const source of this.#sources.values()) this.#readSource(source);
  }

  #readSource({ shared, to }: Source): void {
    const { lines, dropped } = shared.take();
    if (lines.length + dropped === 0) return;
    const { timers } = this.#deps;
    this.#timer ??= timers.after(POLL_INTERVAL_MS - SLACK_MS, () => this.read(), SLACK_MS);
    this.#deps.write(lines, dropped, to);
  }
}
