// Background work of the agent and the server, which runs at an interval or on request. Runs never
// overlap, and an exception ends only its own run (docs/design/threads.md).
import { Bug } from "./assert.ts";
import { Backoff } from "./backoff.ts";
import { type Timer, type Timers, within } from "./clock.ts";
import { messageOf, stackOf } from "./errors.ts";
import type { Log } from "./log.ts";

interface Warning {
  readonly message: string;
  readonly hint?: string | undefined;
}

interface TaskConfig<W> {
  /** The pause after each run. Undefined: the task rests until it is scheduled or requested. */
  readonly everyMs?: number | (() => number | undefined);
  /** See Timers.after(). It is part of `everyMs`. */
  readonly slackMs?: number;
  /** Describes an expected failure, such as an outage. Without it, a failure is logged as a bug. */
  readonly warning?: W;
}

export interface TaskDeps {
  readonly timers: Timers;
  readonly log: Log;
}

/** For a failed task that has no pause of its own. */
const RETRY = { baseMs: 1_000, maxMs: 30_000 };
/** A run that hangs must not hang a shutdown or an upgrade. */
export const CLOSE_WITHIN_MS = 5_000;

export class PeriodicTask<W extends Warning = Warning> {
  readonly #config: TaskConfig<W>;
  readonly #deps: TaskDeps;
  readonly #work: () => unknown;
  readonly #backoff = new Backoff(RETRY);
  #timer: Timer | undefined;
  #running: Promise<void> | undefined;
  #requested: Promise<void> | undefined;
  #failure: string | undefined;
  #isStopped = false;

  /** The task rests at first. `work` may return a promise. */
  constructor(config: TaskConfig<W>, deps: TaskDeps, work: () => unknown) {
    this.#config = config;
    this.#deps = deps;
    this.#work = work;
  }

  get isStopped(): boolean {
    return this.#isStopped;
  }

  /** The configured warning with its reason, while the last run has failed. */
  get warning(): W | undefined {
    const { warning } = this.#config;
    if (warning === undefined || this.#failure === undefined) return undefined;
    return { ...warning, message: `${warning.message}: ${this.#failure}` };
  }

  /** Undoes stop(). A resting task then runs after `afterMs`, or else after its usual pause. */
  start(afterMs?: number): this {
    this.#isStopped = false;
    if (this.#timer !== undefined || this.#running !== undefined) return this;
    if (afterMs === undefined) this.#pause();
    else this.schedule(afterMs);
    return this;
  }

  /** Moves the next run, unless the task is stopped. `slackMs` is part of `afterMs`. */
  schedule(afterMs: number, slackMs?: number): void {
    this.#cancel();
    if (!this.#isStopped)
      this.#timer = this.#deps.timers.after(afterMs - (slackMs ?? 0), this.#onDue, slackMs);
  }

  /** Runs as soon as the current run has ended, unless the task is stopped. Never rejects. */
  request(): Promise<void> {
    // The run itself may call this, before #running is set.
    this.#requested ??= Promise.resolve().then(async () => {
      if (this.#running !== undefined) await this.#running;
      this.#requested = undefined;
      return this.#isStopped ? undefined : this.#run();
    });
    return this.#requested;
  }

  /** Resolves when the current run and a requested one have ended. */
  idle(): Promise<void> {
    return this.#requested ?? this.#running ?? Promise.resolve();
  }

  /** Starts no further run. The current one continues. */
  stop(): void {
    this.#isStopped = true;
    this.#cancel();
  }

  /** Stops, and waits at most CLOSE_WITHIN_MS for the current run. */
  async close(): Promise<void> {
    this.stop();
    await within(this.#deps.timers, CLOSE_WITHIN_MS, this.idle());
  }

  readonly #onDue: () => unknown = () =>
    (this.#running ?? this.#requested) ? this.request() : this.#run();

  /** Synchronous work creates no promise, because an idle agent runs several tasks each second. */
  #run(): Promise<void> | undefined {
    this.#cancel();
    try {
      const result = this.#work();
      if (result instanceof Promise)
        this.#running = result.then(
          () => this.#end(undefined),
          (cause) => this.#fail(cause),
        );
      else this.#end(undefined);
    } catch (cause) {
      this.#fail(cause);
    }
    return this.#running;
  }

  #fail(error: unknown): void {
    const { warning } = this.#config;
    const { log } = this.#deps;
    const cause = messageOf(error);
    const hint = error instanceof Error && "hint" in error ? String(error.hint) : warning?.hint;
    if (cause !== this.#failure) {
      if (warning !== undefined && !(error instanceof Bug))
        log.warn(warning.message, { cause, hint });
      else log.error("internal error in a periodic task; retrying", { bug: stackOf(error) });
    }
    this.#end(cause);
  }

  #end(failure: string | undefined): void {
    this.#running = undefined;
    this.#failure = failure;
    if (failure === undefined) this.#backoff.reset();
    if (this.#timer === undefined) this.#pause();
  }

  #pause(): void {
    const { everyMs, slackMs } = this.#config;
    const pauseMs = typeof everyMs === "function" ? everyMs() : everyMs;
    if (this.#failure !== undefined && !pauseMs) this.schedule(this.#backoff.nextMs());
    else if (pauseMs !== undefined) this.schedule(pauseMs, slackMs);
  }

  #cancel(): void {
    this.#timer?.cancel();
    this.#timer = undefined;
  }
}
