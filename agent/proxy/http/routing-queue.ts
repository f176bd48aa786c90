// Bounds the matching work of one loop iteration (ADR 102). The work of each request is bounded,
// but one read can carry hundreds of pipelined requests or HTTP/2 streams.
//
// Once an iteration has used its steps, further requests pause before any filter runs. Later
// iterations resume them, one caller after another. A caller's new requests queue behind its
// waiting ones, so the other callers' requests find the next iteration's steps unused.
import type { Deadline } from "#agent/base/timer-wheel.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import type { OpenConnection } from "#agent/proxy/connection/open-connections.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import type { Pause } from "./pause.ts";

/** Up to 80 ms. Ordinary routes need far less for all requests of an iteration. */
export const STEPS_PER_ITERATION_MAX = 2_000_000;
const RESUMED_PER_ITERATION_MAX = 256;
const WAIT_MAX_MS = 10_000;

/** The pause of a request in the queue. Handlers never see it. */
export class QueuedRouting implements Pause {
  readonly is = "paused";
  readonly withinMs = WAIT_MAX_MS;
  /** False if the request resumes because it has waited too long. */
  isAdmitted = false;
  #resume: (() => void) | undefined;
  readonly #enqueue: () => () => void;
  #dequeue: (() => void) | undefined;

  /** `enqueue` returns a function that removes the request from the queue again. */
  constructor(enqueue: () => () => void) {
    this.#enqueue = enqueue;
  }

  start(resume: () => void): void {
    this.#resume = resume;
    this.#dequeue = this.#enqueue();
  }

  cancel(): void {
    this.#dequeue?.();
    this.#dequeue = undefined;
  }

  admit(): void {
    this.isAdmitted = true;
    this.cancel();
    this.#resume?.();
  }
}

export class RoutingQueue {
  readonly #context: ThreadContext;
  readonly #next: Deadline;
  /** By caller. The first caller is served next. */
  readonly #queues = new Map<unknown, Set<QueuedRouting>>();
  /** The loop's clock advances only between iterations, so its time identifies one. */
  #iterationMs = 0;
  /** `matchingSteps.total` at the first check of this iteration. */
  #stepsBefore = 0;
  /** `matchingSteps.total` at the last check that found steps left and no request waiting. */
  #stepsWhenFree = 0;

  constructor(context: ThreadContext) {
    this.#context = context;
    this.#next = context.deadline(() => this.#resumeSome());
  }

  /**
   * Returns a pause if the connection's request must wait. Costs one comparison while no route or
   * policy is matched.
   */
  pauseFor(connection: OpenConnection): QueuedRouting | undefined {
    if (matchingSteps.total === this.#stepsWhenFree) return undefined;
    if (this.#hasStepsLeft() && this.#queues.size === 0) {
      this.#stepsWhenFree = matchingSteps.total;
      return undefined;
    }
    return this.#pauseUnderLoad(connection);
  }

  #pauseUnderLoad(connection: OpenConnection): QueuedRouting | undefined {
    const caller = this.#context.open.callerOf(connection)?.key;
    if (this.#hasStepsLeft() && !this.#queues.has(caller)) return undefined;
    const request: QueuedRouting = new QueuedRouting(() => this.#enqueue(caller, request));
    return request;
  }

  #hasStepsLeft(): boolean {
    const nowMs = this.#context.nowMs();
    if (nowMs !== this.#iterationMs) {
      this.#iterationMs = nowMs;
      this.#stepsBefore = matchingSteps.total;
    }
    return matchingSteps.total - this.#stepsBefore < STEPS_PER_ITERATION_MAX;
  }

  #enqueue(caller: unknown, request: QueuedRouting): () => void {
    const queue = this.#queues.get(caller) ?? new Set();
    this.#queues.set(caller, queue.add(request));
    if (this.#next.slot < 0) this.#next.set(this.#context.nowMs());
    return () => {
      queue.delete(request);
      if (queue.size === 0) this.#queues.delete(caller);
    };
  }

  #resumeSome(): void {
    for (let left = RESUMED_PER_ITERATION_MAX; left > 0 && this.#hasStepsLeft(); left--) {
      const [first] = this.#queues;
      if (first === undefined) break;
      const [caller, queue] = first;
      this.#queues.delete(caller);
      this.#queues.set(caller, queue);
      const [request] = queue;
      request?.admit();
    }
    if (this.#queues.size > 0) this.#next.set(this.#context.nowMs());
  }
}
