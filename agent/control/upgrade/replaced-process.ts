// Runs this process after an upgrade, while it holds connections that cannot be handed over (ADR
// 80). It has no session with the server. The serving agent (old-processes.ts) sends it keys and
// configuration, and it reports its connections and metrics.
//
//   unattended --an agent connects--> following --that agent is replaced--> unattended --15 minutes--> cuts its connections
//                                         |--a version does not compile--> cuts its connections
//                                         \--that agent dies under systemd--> exits
import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { ConfigUnit } from "#agent/api/session/session.ts";
import { type Clock, SLACK_MS, sleep, type Timer, type Timers, within } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { Result } from "#agent/base/result.ts";
import type { Sources } from "#agent/control/config/snapshot-store.ts";
import type { ThreadKeys } from "#agent/control/supervisor/thread-messages.ts";
import type { AccessLogMode } from "#agent/observe/logs/access-log.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";
import { SeriesGrowth } from "#agent/observe/metrics/series-growth.ts";
import type { LineChannel, LineEvents } from "#agent/os/files/line-socket.ts";
import type { ReportedCalls } from "#agent/os/tcp/original-destinations.ts";
import type { LimitCounters } from "./limit-usage.ts";
import {
  type FromOldProcess,
  REPORT_EVERY_MS,
  type SharedHealth,
  type ToOldProcess,
} from "./old-process-messages.ts";

export interface ReplacedProcessConfig {
  /** True if a service manager restarts the agent when it dies. */
  readonly isManaged: boolean;
}

export interface ReplacedProcessDeps {
  /** Throws if the socket cannot be created. */
  listen(accept: (channel: LineChannel<FromOldProcess>) => LineEvents<ToOldProcess>): {
    close(): void;
  };
  useKeys(keys: ThreadKeys): void;
  useRevoked(ids: readonly string[]): void;
  /** Compiles and serves a version. The error is the compiler's reason. */
  useVersion(sources: Sources): Promise<Result<unknown, string>>;
  useAccessLog(mode: AccessLogMode): void;
  useHealth(health: SharedHealth): void;
  /** Resets all connections now. */
  cut(): void;
  redirectedCalls(): Promise<ReportedCalls>;
  series(): readonly TableView[];
  /** See ThreadRecords.take(). */
  takeCalls(): CallRecord | undefined;
  facts(): { readonly build: string; readonly residentBytes: number };
  readonly usage: Pick<LimitCounters, "connections" | "read">;
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  readonly log: Log;
}

/** How long connections may continue on old keys and policies while no agent sends new ones. */
export const UNATTENDED_MS = 900_000;
/** Minimum delay between two compiles, so that a burst of versions causes few. */
const REST_MS = 250;
/** Time to flush the last access log records and the last report. */
const FLUSH_MS = 200;

export class ReplacedProcess {
  readonly #config: ReplacedProcessConfig;
  readonly #deps: ReplacedProcessDeps;
  readonly #growth = new SeriesGrowth();
  readonly #begun = Promise.withResolvers<void>();
  readonly #stopped = Promise.withResolvers<void>();
  readonly #abandoned = Promise.withResolvers<void>();
  /** Messages are applied in order, and none before begin(). */
  #queue = this.#begun.promise;
  #listener: { close(): void } | undefined;
  #agent: LineChannel<FromOldProcess> | undefined;
  #replacedMs: number | undefined;
  /** Set until the successor connects. Afterwards its connection shows its death. */
  #isSuccessorRunning: (() => boolean) | undefined;
  #unattended: Timer | undefined;
  readonly #reports: PeriodicTask;
  /** The count at the previous report, or `settled` once two reports agreed. */
  #connections: number | "settled" = -1;

  constructor(config: ReplacedProcessConfig, deps: ReplacedProcessDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#reports = new PeriodicTask({ everyMs: REPORT_EVERY_MS, slackMs: SLACK_MS }, deps, () =>
      this.#poll(),
    );
  }

  /** Resolves when the serving agent announces that the service is stopping. */
  get stopped(): Promise<void> {
    return this.#stopped.promise;
  }

  /** Resolves when this process must exit, because the serving agent died. */
  get abandoned(): Promise<void> {
    return this.#abandoned.promise;
  }

  /**
   * Call before the successor starts, because it connects as soon as it serves. Call begin() or
   * close() afterwards.
   */
  open(): void {
    try {
      this.#listener = this.#deps.listen((channel) => this.#accept(channel));
    } catch (cause) {
      this.#deps.log.warn("cannot open the socket for the next agent", { reason: String(cause) });
    }
  }

  /** Call when the successor serves. */
  begin(isSuccessorRunning: () => boolean): void {
    this.#replacedMs = this.#deps.clock.nowMs();
    this.#growth.take(this.#deps.series()); // the successor's counters begin at 0
    this.#begun.resolve();
    if (this.#agent === undefined) {
      this.#isSuccessorRunning = isSuccessorRunning;
      this.#awaitAgent();
    }
    this.#report();
    this.#reports.start();
  }

  /** Resolves when the last report is sent. */
  async close(): Promise<void> {
    this.#report(true);
    this.#unattended?.cancel();
    this.#reports.stop();
    this.#listener?.close();
    const closed = this.#agent?.close();
    this.#listener = undefined;
    this.#agent = undefined;
    if (closed !== undefined) await within(this.#deps.timers, FLUSH_MS, closed);
  }

  #accept(channel: LineChannel<FromOldProcess>): LineEvents<ToOldProcess> {
    this.#agent = channel;
    this.#isSuccessorRunning = undefined;
    this.#unattended?.cancel();
    this.#report();
    let units = new Map<string, ConfigUnit>();
    const isCurrent = (): boolean => this.#agent === channel;
    const apply = async (message: ToOldProcess): Promise<void> => {
      if (!isCurrent()) return;
      if (message.type === "keys") this.#deps.useKeys(message.keys);
      else if (message.type === "access_log") this.#deps.useAccessLog(message.mode);
      else if (message.type === "health") this.#deps.useHealth(message);
      else if (message.type === "version") {
        const all = message.units.map((unit) => unitOf(unit, units));
        units = new Map(all.map((unit) => [unit.hash, unit]));
        const used = await this.#deps.useVersion({ manifest: message.manifest, units: all });
        if (!used.ok) this.#cut("cannot compile the new configuration", used.error);
        this.#deps.timers.after(REST_MS, () => channel.send({ type: "applied" }));
      }
    };
    let isExpected = false;
    return {
      onMessage: (message) => {
        isExpected ||= message.type === "stop" || message.type === "replaced";
        if (message.type === "stop") this.#stopped.resolve();
        if (message.type === "revoked" && isCurrent()) this.#deps.useRevoked(message.ids);
        // Clients wait for this reply, so it does not queue behind a compile.
        if (message.type === "list_redirected")
          void this.#deps
            .redirectedCalls()
            .then((reported) => channel.send({ type: "redirected_calls", ...reported }));
        this.#queue = this.#queue
          .then(() => apply(message))
          .catch((cause: unknown) =>
            this.#cut("cannot apply an update from the serving agent", String(cause)),
          );
      },
      onClose: () => {
        if (isCurrent()) this.#loseAgent(isExpected);
      },
    };
  }

  #loseAgent(isExpected: boolean): void {
    this.#agent = undefined;
    this.#isSuccessorRunning = undefined;
    this.#unattended?.cancel();
    if (this.#replacedMs === undefined) return; // the upgrade is failing
    if (isExpected || !this.#config.isManaged) {
      this.#awaitAgent();
      return;
    }
    // The dead agent is a descendant of this process, so systemd misses its exit while this one
    // lives. Nothing is reset, because the next process continues the relays from their checkpoints.
    const { connections } = this.#deps.usage;
    this.#deps.log.error("the serving agent died: this old process exits", { connections });
    void sleep(this.#deps.timers, FLUSH_MS).then(this.#abandoned.resolve);
  }

  #awaitAgent(): void {
    this.#unattended = this.#deps.timers.after(UNATTENDED_MS, () =>
      this.#cut("no agent sent its configuration for 15 minutes", "it is down"),
    );
  }

  #cut(problem: string, reason: string): void {
    const { log, usage, cut } = this.#deps;
    const { connections } = usage;
    if (connections > 0)
      log.error(`${problem}: this old process resets its connections`, { reason, connections });
    cut();
  }

  #poll(): void {
    if (this.#isSuccessorRunning?.() === false) this.#loseAgent(false);
    const { connections } = this.#deps.usage;
    // Report usage only once the count is stable. A relay in transit would count twice for a
    // second, and the successor could reject it.
    if (this.#connections !== "settled")
      this.#connections = this.#connections === connections ? "settled" : connections;
    this.#report();
  }

  #report(isLast = false): void {
    if (this.#agent === undefined || this.#replacedMs === undefined) return;
    const { usage, clock, facts, series } = this.#deps;
    this.#agent.send({
      type: "report",
      ...facts(),
      replacedSeconds: Math.round((clock.nowMs() - this.#replacedMs) / 1_000),
      connections: isLast ? 0 : usage.connections,
      limitUsage: this.#connections === "settled" ? usage.read() : undefined,
      series: this.#growth.take(series()),
      calls: this.#deps.takeCalls(),
    });
  }
}

function unitOf(unit: ConfigUnit | string, known: ReadonlyMap<string, ConfigUnit>): ConfigUnit {
  const whole = typeof unit === "string" ? known.get(unit) : unit;
  if (whole === undefined) throw new Error("a version names a unit that was not sent");
  return whole;
}
