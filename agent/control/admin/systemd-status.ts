// Reports readiness, status and watchdog keep-alives to systemd (sd_notify(3)). The main thread
// feeds the watchdog only if every data thread's loop has run since the last time. An agent that
// cannot carry traffic therefore counts as dead.
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";

export interface SystemdStatusDeps extends TaskDeps {
  /** Sends one message to systemd. See agent/os/process/sd-notify.ts. */
  notify(assignments: readonly string[]): void;
  readonly threads: {
    /** Requests a new heartbeat from every data thread. */
    ping(): void;
    /** True if every thread has responded to the last ping. */
    readonly areResponsive: boolean;
  };
}

/** Pings per watchdog period. A thread may miss two before systemd kills the process. */
const PINGS_PER_PERIOD = 4;
const STATUS_LENGTH_MAX = 200;

export class SystemdStatus implements Subsystem {
  readonly #everyMs: number | undefined;
  readonly #deps: SystemdStatusDeps;
  readonly #task: PeriodicTask;
  #status = "";

  /** `watchdogMs` is systemd's watchdog period, or undefined if the watchdog is off. */
  constructor(
    { watchdogMs }: { readonly watchdogMs: number | undefined },
    deps: SystemdStatusDeps,
  ) {
    this.#everyMs = watchdogMs === undefined ? undefined : watchdogMs / PINGS_PER_PERIOD;
    this.#deps = deps;
    this.#task = new PeriodicTask({ everyMs: () => this.#everyMs }, deps, () =>
      this.#feedWatchdog(),
    );
  }

  /**
   * Sends READY=1 and starts feeding the watchdog. Startup counts as a heartbeat; its duration is
   * limited by TimeoutStartSec.
   */
  ready(): void {
    this.#deps.notify(["READY=1"]);
    if (this.#everyMs !== undefined) this.#feedWatchdog();
    this.#task.start();
  }

  /** Sets the line that `systemctl status` displays. Sent only when it changes. */
  status(text: string): void {
    const line = text.replaceAll(/[\r\n]/g, " ").slice(0, STATUS_LENGTH_MAX);
    if (line === this.#status) return;
    this.#status = line;
    this.#deps.notify([`STATUS=${line}`]);
  }

  /**
   * `withinMs` is the time allowed for shutdown, which may exceed the unit's timeout. The watchdog
   * is fed until then.
   */
  stopping(withinMs: number): void {
    this.#deps.notify(["STOPPING=1", `EXTEND_TIMEOUT_USEC=${Math.ceil(withinMs) * 1_000}`]);
  }

  handOver(pid: number): void {
    this.end();
    this.#deps.notify([`MAINPID=${pid}`]);
  }

  end(): void {
    this.#task.stop();
  }

  #feedWatchdog(): void {
    if (this.#deps.threads.areResponsive) this.#deps.notify(["WATCHDOG=1"]);
    this.#deps.threads.ping();
  }
}
