// Coalesces the wake-ups of a busy thread, so that one loop iteration does the work of several.
// That saves context switches and wake-ups of peers. There are two methods, for two kinds of load
// (docs/design/threads.md).
//
// High concurrency: each iteration already has several events, or one event carries several
// messages. The thread sleeps briefly before it polls (poll-delay.ts).
//
// Few clients, each waiting for its response: the thread switches to SCHED_BATCH, so it does not
// preempt the thread that wakes it. An idle core runs it immediately either way. If another task on
// the core never sleeps, the thread waits some milliseconds for that task's slice to end. The
// kernel counts this wait, and SCHED_BATCH is turned off when it grows.

import { Backoff } from "#agent/base/backoff.ts";
import { PollDelay } from "./poll-delay.ts";

const WINDOW_MS = 25;
/**
 * Wake-ups per second at which SCHED_BATCH starts. At this rate, waking the thread costs more than
 * its work.
 */
const BATCH_FROM = 4_000;
const BATCH_UNTIL = 2_000;
/**
 * Maximum average time from wake-up to running. Two busy agents on one core wait 0.03 to 0.35 ms
 * for each other.
 */
const WAIT_MS_MAX = 0.4;
/** Pause after SCHED_BATCH caused excessive waits. Doubles each further time. */
const PAUSE_MS = 1_000;
const PAUSE_MS_MAX = 600_000;
/** After this long without excessive waits, the pause is reset. */
const PROVEN_MS = 1_000;

/** Run-queue waits of a thread since it started. */
export interface Waits {
  /** Total time between wake-up and running. */
  readonly ms: number;
  readonly times: number;
}

export interface ThreadScheduling {
  /**
   * Switches the calling thread to SCHED_BATCH or back. Returns false if the kernel rejects it; it
   * is then not tried again.
   */
  setBatch(isWanted: boolean): boolean;
  /** Undefined if the kernel does not count waits. The thread then does not use SCHED_BATCH. */
  waits(): Waits | undefined;
}

export class WakeupCoalescer {
  readonly #scheduling: ThreadScheduling;
  #isPossible = true;
  /** Set while in SCHED_BATCH: the waits at the end of the last window. */
  #waits: Waits | undefined;
  readonly #pollDelay = new PollDelay();
  #wakes = 0;
  #events = 0;
  #messages = 0;
  #windowFrom = 0;
  #batchingFrom = 0;
  #pausedUntil = 0;
  readonly #backoff = new Backoff({ baseMs: PAUSE_MS, maxMs: PAUSE_MS_MAX });

  constructor(scheduling: ThreadScheduling) {
    this.#scheduling = scheduling;
  }

  /** How long the thread should sleep before it polls for events; 0 means no delay. */
  get pollDelayMicros(): number {
    return this.#pollDelay.micros;
  }

  get isBatching(): boolean {
    return this.#waits !== undefined;
  }

  /**
   * Call each time the thread wakes up with work. `messages` counts the messages in the events; one
   * event may carry many.
   */
  noteWake(nowMs: number, events: number, messages = 0): void {
    this.#wakes++;
    this.#events += events;
    this.#messages += messages;
    if (nowMs - this.#windowFrom >= WINDOW_MS) this.#endWindow(nowMs);
  }

  /** Call it instead of noteWake() while a workload's latency must not pay for its neighbour's throughput. */
  stop(): void {
    this.#pollDelay.micros = 0;
    if (this.#waits !== undefined) this.#scheduling.setBatch(false);
    this.#waits = undefined;
  }

  #endWindow(nowMs: number): void {
    const ms = nowMs - this.#windowFrom;
    const perSecond = (this.#wakes * 1_000) / ms;
    const [iterations, events, messages] = [this.#wakes, this.#events, this.#messages];
    this.#pollDelay.evaluate(nowMs, { ms, iterations, events, messages });
    this.#wakes = 0;
    this.#events = 0;
    this.#messages = 0;
    this.#windowFrom = nowMs;
    if (this.#waits !== undefined) this.#evaluate(this.#waits, perSecond, nowMs);
    else if (perSecond >= BATCH_FROM && this.#isPossible && nowMs >= this.#pausedUntil)
      this.#begin(nowMs);
  }

  #begin(nowMs: number): void {
    const waits = this.#scheduling.waits();
    this.#isPossible = waits !== undefined && this.#scheduling.setBatch(true);
    if (!this.#isPossible) return;
    this.#waits = waits;
    this.#batchingFrom = nowMs;
  }

  #evaluate(before: Waits, perSecond: number, nowMs: number): void {
    const waits = this.#scheduling.waits() ?? before;
    const isHarm = waits.ms - before.ms > WAIT_MS_MAX * Math.max(1, waits.times - before.times);
    if (isHarm) this.#pause(nowMs);
    else if (nowMs - this.#batchingFrom >= PROVEN_MS) this.#backoff.reset();
    this.#waits = waits;
    if (!isHarm && perSecond >= BATCH_UNTIL) return;
    this.#scheduling.setBatch(false);
    this.#waits = undefined;
  }

  #pause(nowMs: number): void {
    this.#pausedUntil = nowMs + this.#backoff.nextMs();
  }
}
