// A background task that runs on request, one run at a time, and retries after a failure. The last
// failure appears in `meshctl check`.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import { Serial } from "#agent/base/serial.ts";

const RETRY_MS = 30_000;

export class RetriedTask {
  readonly #template: AgentWarning;
  readonly #run: () => Promise<void>;
  readonly #deps: { readonly timers: Timers; readonly log: Log };
  readonly #queue = new Serial();
  #retry: Timer | undefined;
  #isStopped = false;
  warning: AgentWarning | undefined;

  /** If `run` rejects, its reason is appended to the message of `template`. */
  constructor(
    template: AgentWarning,
    run: () => Promise<void>,
    deps: { timers: Timers; log: Log },
  ) {
    this.#template = template;
    this.#run = run;
    this.#deps = deps;
  }

  request(): void {
    this.#isStopped = false;
    this.#queue.enqueue(() => this.#attempt());
  }

  async #attempt(): Promise<void> {
    this.#retry?.cancel();
    if (this.#isStopped) return;
    try {
      await this.#run();
      this.warning = undefined;
    } catch (cause) {
      const { message, hint } = this.#template;
      const reason = messageOf(cause);
      if (this.warning === undefined) this.#deps.log.warn(message, { reason, hint: hint });
      this.warning = { ...this.#template, message: `${message}: ${reason}` };
      if (!this.#isStopped) this.#retry = this.#deps.timers.after(RETRY_MS, () => this.request());
    }
  }

  stop(): void {
    this.#isStopped = true;
    this.#retry?.cancel();
  }
}
