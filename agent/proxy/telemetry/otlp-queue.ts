// The export queue for one resource's spans, metrics or log records to one collector. It batches
// items, sends one request at a time, retries with backoff, and counts dropped items.
//
//   idle -> gathering -> sending -> idle or gathering or sending
//                        sending -> backing off -> sending
import { Backoff } from "#agent/base/backoff.ts";
import type { Clock, Random, Timer } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import type { Counter, SeriesTable } from "#agent/observe/metrics/series.ts";
import type { ExportOutcome } from "#agent/protocol/otlp/export-call.ts";
import { OtlpWriter } from "#agent/protocol/otlp/otlp-writer.ts";

/** A batch is sent when it reaches this size, or GATHER_MS after its first item. */
const BATCH_BYTES = 262_144;
const GATHER_MS = 1_000;
/** Includes the batch being sent. Further items are dropped. */
export const QUEUE_BYTES_MAX = 4_194_304;
const BACKOFF = { baseMs: 1_000, maxMs: 30_000 };
/** A batch that still fails after this time is dropped, as by OpenTelemetry's SDKs. It also caps Retry-After. */
const RETRY_FOR_MS = 300_000;
const WARN_EVERY_MS = 60_000;
/** Field number of `spans`, `metrics` and `log_records` in a scope. */
const ITEMS_FIELD = 2;

type Loss = "queue_full" | "expired" | "refused" | "rejected" | "shutdown";

interface Batch {
  readonly items: Uint8Array;
  readonly count: number;
  readonly sealedMs: number;
}

export interface OtlpQueueDeps {
  readonly clock: Clock;
  readonly random: Random;
  readonly metrics: SeriesTable;
  readonly log: Log;
  /** Runs the task after `afterMs`. With 0, it runs right after the current event. */
  after(afterMs: number, task: () => void): Timer;
  /** Calls `done` once, asynchronously, unless it is cancelled. */
  send(items: Uint8Array, done: (outcome: ExportOutcome) => void): Timer;
  /**
   * Claims memory that the thread's queues share, or releases it if `bytes` is negative. Returns
   * false if the limit is reached.
   */
  claim(bytes: number): boolean;
}

export class OtlpQueue {
  readonly #labels: { readonly provider: string; readonly signal: string };
  readonly #deps: OtlpQueueDeps;
  readonly #backoff: Backoff;
  readonly #losses = new Map<Loss, Counter>();
  readonly #open = new OtlpWriter();
  #openCount = 0;
  readonly #sealed: Batch[] = [];
  #queuedBytes = 0;
  #state: "idle" | "batching" | "sending" | "backing_off" = "idle";
  /** The timer or request of the current state. */
  #pending: Timer | undefined;
  #isFailing = false;
  #isFinishing = false;
  #warnedMs = Number.NEGATIVE_INFINITY;

  constructor(labels: { provider: string; signal: string }, deps: OtlpQueueDeps) {
    this.#labels = labels;
    this.#deps = deps;
    this.#backoff = new Backoff(BACKOFF, deps.random);
  }

  get isIdle(): boolean {
    return this.#state === "idle";
  }

  /**
   * Copies one encoded Span, Metric or LogRecord of up to about 256 KiB. `count` is the number of
   * data points of a Metric, and `length` the end of the item. Never blocks or sends.
   */
  add(item: Uint8Array, count = 1, length = item.length): void {
    const open = this.#open;
    const before = open.length;
    open.message(ITEMS_FIELD, item, length);
    const size = open.length - before;
    if (this.#queuedBytes + size > QUEUE_BYTES_MAX || !this.#deps.claim(size)) {
      open.length = before;
      this.#lose("queue_full", count);
      return;
    }
    this.#queuedBytes += size;
    this.#openCount += count;
    if (this.#state === "idle") this.#wait("batching", GATHER_MS);
    if (open.length < BATCH_BYTES) return;
    this.#seal();
    if (this.#state === "batching") this.#wait("batching", 0);
  }

  /** Called when the thread exits. Sends the queued items now, without retries. */
  finish(): void {
    this.#isFinishing = true;
    if (this.#state !== "idle" && this.#state !== "sending") this.#wait("batching", 0);
  }

  /** Drops and counts all queued items. */
  abandon(): void {
    this.#pending?.cancel();
    this.#seal();
    while (this.#sealed.length > 0) this.#lose("shutdown", this.#shift());
    this.#state = "idle";
  }

  #seal(): void {
    if (this.#open.length === 0) return;
    const sealedMs = this.#deps.clock.nowMs();
    this.#sealed.push({ items: this.#open.written.slice(), count: this.#openCount, sealedMs });
    this.#open.length = 0;
    this.#openCount = 0;
  }

  /** Removes the oldest batch and returns its count. */
  #shift(): number {
    const { items = [], count = 0 } = this.#sealed.shift() ?? {};
    this.#queuedBytes -= items.length;
    this.#deps.claim(-items.length);
    return count;
  }

  #wait(state: "batching" | "backing_off", afterMs: number): void {
    this.#pending?.cancel();
    this.#state = state;
    this.#pending = this.#deps.after(afterMs, () => this.#send());
  }

  #send(): void {
    if (this.#sealed.length === 0) this.#seal();
    const [batch] = this.#sealed;
    this.#state = batch === undefined ? "idle" : "sending";
    this.#pending = batch && this.#deps.send(batch.items, (outcome) => this.#sent(outcome));
  }

  #sent(outcome: ExportOutcome): void {
    this.#pending = undefined;
    if (outcome.is === "retry") {
      this.#retry(outcome.reason, outcome.afterMs);
      return;
    }
    this.#backoff.reset();
    const count = this.#shift();
    if (outcome.is === "accepted") this.#accepted(count, Math.min(outcome.rejected, count));
    else {
      this.#isFailing = true;
      this.#lose("refused", count, outcome.reason);
    }
    if (this.#sealed.length > 0 || this.#isFinishing || this.#openCount === 0) this.#send();
    else this.#wait("batching", GATHER_MS);
  }

  #accepted(count: number, rejected: number): void {
    const { metrics, log } = this.#deps;
    metrics.counter("ironmesh_otlp_sent_total", this.#labels).add(count - rejected);
    if (rejected > 0) this.#lose("rejected", rejected);
    if (this.#isFailing) log.info("OTLP export recovered", this.#labels);
    this.#isFailing = false;
  }

  #retry(reason: string, retryAfterMs: number): void {
    this.#isFailing = true;
    this.#warn(`OTLP export failed: ${reason}`);
    if (this.#isFinishing) {
      this.abandon();
      return;
    }
    const oldestMs = this.#deps.clock.nowMs() - RETRY_FOR_MS;
    while ((this.#sealed[0]?.sealedMs ?? oldestMs) < oldestMs) this.#lose("expired", this.#shift());
    this.#wait("backing_off", Math.min(retryAfterMs, RETRY_FOR_MS) + this.#backoff.nextMs());
  }

  #lose(reason: Loss, count: number, why: string = reason): void {
    const counter =
      this.#losses.get(reason) ??
      this.#deps.metrics.counter("ironmesh_otlp_dropped_total", { ...this.#labels, reason });
    this.#losses.set(reason, counter);
    counter.add(count);
    this.#warn(`OTLP export dropped data: ${why}`);
  }

  #warn(message: string): void {
    const nowMs = this.#deps.clock.nowMs();
    if (nowMs - this.#warnedMs < WARN_EVERY_MS) return;
    this.#warnedMs = nowMs;
    this.#deps.log.warn(message, {
      ...this.#labels,
      hint: "see /usr/share/doc/ironmesh/docs/tasks/tracing.md: No traces arrive",
    });
  }
}
