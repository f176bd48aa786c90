// Runs one delivery loop for each audit sink, in agents and servers. A failing sink is retried
// without end, and delays no other sink.
import type { AuditSinkSpec } from "#agent/api/telemetry/audit-sinks.ts";
import { Backoff } from "#agent/base/backoff.ts";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { Throttle } from "#agent/io/throttle.ts";
import { type Send, type SinkConfig, type SinkDeps, senderOf } from "./sinks.ts";

/** A batch ends once it passes this size. */
export const BATCH_CHARS = 4_194_304;
const INTERVAL_MS = 1_000;
const RETRY = { baseMs: 1_000, maxMs: 8_000 };
const RETRY_AFTER_MS_MAX = 300_000;

export interface DeliveriesDeps extends Pick<SinkDeps, "credentials">, RuntimeDeps {
  /** Sends the sink's next batch, if there is one. True: more records are waiting. */
  deliver(sink: AuditSinkSpec, send: Send): Promise<boolean>;
}

interface Loop {
  /** The settings of the next attempt. */
  sink: AuditSinkSpec;
  /** The newest settings. Undefined: the sink was removed. */
  wanted: AuditSinkSpec | undefined;
  readonly stopper: AbortController;
  readonly task: PeriodicTask;
  readonly backoff: Backoff;
  readonly throttle: Throttle;
  failure?: string | undefined;
}

export class Deliveries {
  readonly #config: SinkConfig;
  readonly #deps: DeliveriesDeps;
  readonly #loops = new Map<string, Loop>();

  constructor(config: SinkConfig, deps: DeliveriesDeps) {
    this.#config = config;
    this.#deps = deps;
  }

  /** A removed or changed sink gets one more attempt, which includes the record of that change. */
  update(sinks: readonly AuditSinkSpec[]): void {
    for (const [name, loop] of this.#loops) loop.wanted = sinks.find((one) => one.name === name);
    for (const sink of sinks.filter(({ name }) => !this.#loops.has(name))) {
      const task = new PeriodicTask({}, this.#deps, () => this.#attempt(loop)).start(0);
      const loop: Loop = {
        sink,
        wanted: sink,
        stopper: new AbortController(),
        task,
        backoff: new Backoff(RETRY),
        throttle: new Throttle(RETRY_AFTER_MS_MAX),
      };
      this.#loops.set(sink.name, loop);
    }
  }

  /** One text for each sink whose last attempt failed. */
  get failures(): string[] {
    return [...this.#loops].flatMap(([name, { failure }]) =>
      failure === undefined ? [] : `cannot deliver audit records to the sink ${name}: ${failure}`,
    );
  }

  /** Ends all transfers. Their records stay in the buffer. update() starts the loops again. */
  async stop(): Promise<void> {
    const loops = [...this.#loops.values()];
    this.#loops.clear();
    for (const { stopper } of loops) stopper.abort();
    await Promise.all(loops.map(({ task }) => task.close()));
  }

  async #attempt(loop: Loop): Promise<void> {
    const { log, credentials } = this.#deps;
    const { sink, wanted, backoff, throttle } = loop;
    const { signal } = loop.stopper;
    let delayMs = INTERVAL_MS;
    try {
      const send = senderOf(sink, this.#config, { credentials, signal, throttle });
      if (await this.#deps.deliver(sink, send)) delayMs = 0;
      if (loop.failure !== undefined)
        log.info("delivering audit records again", { sink: sink.name });
      loop.failure = undefined;
      backoff.reset();
    } catch (cause) {
      const reason = messageOf(cause) || (codeOf(cause) ?? "failed");
      if (loop.failure === undefined && !signal.aborted)
        log.warn("cannot deliver audit records; buffering them", { sink: sink.name, reason });
      loop.failure = reason;
      if (wanted === sink) delayMs = backoff.nextMs();
    }
    if (signal.aborted) return;
    loop.sink = wanted ?? sink;
    if (wanted === undefined && loop.wanted === undefined && delayMs > 0)
      this.#loops.delete(sink.name);
    else loop.task.schedule(delayMs);
  }
}
