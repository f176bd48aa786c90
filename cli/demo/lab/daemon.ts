// Starts, stops and restarts one long-running demo process, as its host's service manager would.
import type { ChildProcess } from "node:child_process";
import { isRunning } from "#agent/io/host-files.ts";

/** Timeout for a requested stop: slightly more than the longest drain. */
const ENDS_WITHIN_MS = 15_000;
const POLL_INTERVAL_MS = 2;

export class Daemon {
  readonly #spawn: () => ChildProcess | Promise<ChildProcess>;
  #pid: number | undefined;

  /** The pid of the process from `spawn` must be the program's own, not a wrapper's. */
  constructor(spawn: () => ChildProcess | Promise<ChildProcess>) {
    this.#spawn = spawn;
  }

  /** Undefined before the first start. */
  get pid(): number | undefined {
    return this.#pid;
  }

  /** Resolves to the wall-clock time of the start. The process serves later. */
  async start(): Promise<number> {
    const startedAtMs = Date.now();
    this.#pid = (await this.#spawn()).pid;
    return startedAtMs;
  }

  /** Tracks a successor process from now on. */
  track(pid: number): void {
    this.#pid = pid;
  }

  signal(signal: "SIGSTOP" | "SIGCONT"): void {
    if (this.#pid !== undefined) process.kill(this.#pid, signal);
  }

  /**
   * Stops the process until start(). Once it is gone, resolves to the wall-clock time at which the
   * signal was sent.
   */
  async stop(signal: "SIGTERM" | "SIGKILL"): Promise<number> {
    const pid = this.#pid;
    if (pid === undefined) throw new Error("the process is not running");
    const signalledAtMs = Date.now();
    process.kill(pid, signal);
    while (isRunning(pid)) {
      if (Date.now() - signalledAtMs > ENDS_WITHIN_MS)
        throw new Error(`process ${pid} did not exit on ${signal} within ${ENDS_WITHIN_MS} ms`);
      await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
    }
    return signalledAtMs;
  }
}
