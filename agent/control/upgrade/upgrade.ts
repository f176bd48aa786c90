// The old agent's side of an in-place upgrade (hot restart). agent/os/process/successor.ts has the
// full sequence.
//
//   serving --run()--> paused: no session, nothing written to disk --the new one serves--> handed over: drains, then ends
//                          \--it does not--> serving, as before

import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import { err, type Result } from "#agent/base/result.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { SuccessorTarget } from "#agent/os/process/successor.ts";

export interface UpgradeConfig {
  /** The agent's command-line arguments. */
  readonly args: readonly string[];
  /** How long connections may stay in the old process. May be Infinity. */
  readonly drainLimitMs: number;
}

export interface UpgradeDeps {
  start(
    args: readonly string[],
    sockets: readonly NamedDescriptor[],
    withinMs: number,
    target?: SuccessorTarget,
  ): Promise<Result<number, string>>;
  /** Every listening socket of this process. */
  sockets(): Promise<readonly NamedDescriptor[]>;
  /**
   * Closes the server session and stops all writes to the state directory. The data path continues.
   */
  pause(): Promise<void>;
  resume(): void;
  /**
   * Hands everything except connections to the successor `pid`. This process stops serving queries
   * and renewing the DNS lease.
   */
  release(pid: number): void;
  /** Resolves when the last connection has ended. */
  drain(limitMs: number): Promise<void>;
  /** Releases the threads and memory that the remaining connections do not need. */
  shrink(): void;
  wait(ms: number): Promise<void>;
  readonly log: Log;
}

/** Time for the new process to load, recompile if its build differs, and apply the redirect. */
const SERVES_WITHIN_MS = 30_000;
/** Time for DNS queries in flight to finish (RESOLVER_TIMEOUT_MS, three resolvers). */
const LINGER_MS = 6_000;

export class Upgrade {
  readonly #config: UpgradeConfig;
  readonly #deps: UpgradeDeps;
  readonly #over = Promise.withResolvers<void>();
  #state: "none" | "in_progress" | "done" = "none";

  constructor(config: UpgradeConfig, deps: UpgradeDeps) {
    this.#config = config;
    this.#deps = deps;
  }

  /** True once another process is this host's agent. */
  get isDone(): boolean {
    return this.#state === "done";
  }

  /** Resolves when this process may exit. Never resolves without an upgrade. */
  get over(): Promise<void> {
    return this.#over.promise;
  }

  /** Resolves to the successor's pid, or the reason for the failure. */
  async run(target?: SuccessorTarget): Promise<Result<number, string>> {
    if (this.#state !== "none") return err("an upgrade is already running or has finished");
    this.#state = "in_progress";
    const { log } = this.#deps;
    const { drainLimitMs } = this.#config;
    const outcome = await this.#try(target).catch((cause: unknown) => err(messageOf(cause)));
    if (outcome.ok) {
      this.#state = "done";
      log.info("upgrade succeeded; the old process exits after its last connection", {
        pid: outcome.value,
        limitSeconds: Number.isFinite(drainLimitMs) ? drainLimitMs / 1_000 : undefined,
      });
      void this.#handOver(outcome.value);
      return outcome;
    }
    this.#state = "none";
    this.#deps.resume();
    log.error("upgrade failed; this process keeps serving", { reason: outcome.error });
    return outcome;
  }

  async #try(target: SuccessorTarget | undefined): Promise<Result<number, string>> {
    await this.#deps.pause();
    const sockets = await this.#deps.sockets();
    return this.#deps.start(this.#config.args, sockets, SERVES_WITHIN_MS, target);
  }

  async #handOver(pid: number): Promise<void> {
    const { release, drain, shrink, wait, log } = this.#deps;
    release(pid);
    await Promise.all([drain(this.#config.drainLimitMs), wait(LINGER_MS).then(shrink)]);
    log.info("last connection closed; the old process exits", { successor: pid });
    this.#over.resolve();
  }
}
