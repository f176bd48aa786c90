// Supervises the old processes that still hold connections after an upgrade (ADR 80). The serving
// agent sends them its keys and configuration, and counts their connections and metrics as its own.
// It kills one that stops responding, and stops the oldest if there are too many. The other side is
// replaced-process.ts.
import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { OldProcessStatus } from "#agent/api/session/admin.ts";
import { SLACK_MS, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { Sources } from "#agent/control/config/snapshot-store.ts";
import type { ThreadKeys } from "#agent/control/supervisor/thread-messages.ts";
import type { AccessLogMode } from "#agent/observe/logs/access-log.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";
import { GrownTable } from "#agent/observe/metrics/series-growth.ts";
import type { LineChannel, LineEvents } from "#agent/os/files/line-socket.ts";
import type { ReportedCalls } from "#agent/os/tcp/original-destinations.ts";
import type { LimitCounters } from "./limit-usage.ts";
import {
  type FromOldProcess,
  type OldProcessReport,
  REPORT_EVERY_MS,
  type SharedHealth,
  type ToOldProcess,
} from "./old-process-messages.ts";

/** A field is sent again when its object identity changes. Undefined means not loaded yet. */
export interface SharedState {
  readonly keys: ThreadKeys | undefined;
  readonly revoked?: readonly string[] | undefined;
  readonly sources: Sources | undefined;
  readonly accessLog: AccessLogMode;
  /** Compared by value. */
  readonly health?: SharedHealth | undefined;
}

export interface OldProcessesDeps {
  /** Processes that have a socket. */
  pids(): readonly number[];
  connect(pid: number, events: LineEvents<FromOldProcess>): LineChannel<ToOldProcess>;
  kill(pid: number): void;
  state(): SharedState;
  onCalls(calls: CallRecord): void;
  readonly usage: Pick<LimitCounters, "count">;
  readonly timers: Timers;
  readonly log: Log;
}

/**
 * Polls without a report, or without `applied`, before the process is killed. Counting polls
 * instead of time means that a paused machine kills none.
 */
export const SILENT_POLLS_MAX = 30;
/**
 * A process counts against the limit only from this age. By then its idle HTTP connections have
 * closed, so they cannot cause an older process's streams to be cut.
 */
export const LASTING_SECONDS = 960;
/** Longer than an old process waits for its own threads. */
const REPLY_TIMEOUT_MS = 1_500;

interface Old {
  readonly pid: number;
  readonly channel: LineChannel<ToOldProcess>;
  sent: { -readonly [part in keyof SharedState]?: SharedState[part] };
  report: OldProcessReport | undefined;
  release: (() => void) | undefined;
  silentPolls: number;
  /** Undefined once the process has applied the latest version. */
  behindPolls: number | undefined;
  isEnding: boolean;
  resolveCalls?: (reported: ReportedCalls) => void;
}

export class OldProcesses {
  readonly #processesMax: number;
  readonly #deps: OldProcessesDeps;
  readonly #all = new Set<Old>();
  #table: GrownTable | undefined;
  readonly #task: PeriodicTask;

  constructor({ processesMax }: { readonly processesMax: number }, deps: OldProcessesDeps) {
    this.#processesMax = processesMax;
    this.#deps = deps;
    this.#task = new PeriodicTask(
      { everyMs: () => (this.#all.size === 0 ? undefined : REPORT_EVERY_MS), slackMs: SLACK_MS },
      deps,
      () => this.#poll(),
    );
  }

  /** Oldest first. */
  get isEmpty(): boolean {
    return this.#all.size === 0;
  }

  get status(): readonly OldProcessStatus[] {
    return [...this.#all]
      .flatMap(({ pid, report }) => {
        if (report === undefined) return [];
        const { build, replacedSeconds, connections, residentBytes } = report;
        return { pid, build, replacedSeconds, connections, residentBytes };
      })
      .sort((old, other) => other.replacedSeconds - old.replacedSeconds);
  }

  /** Metrics that old processes have counted since this one started serving. */
  get series(): readonly TableView[] {
    return this.#table === undefined ? [] : [this.#table];
  }

  /** Call when this process has become the host's agent. */
  attach(): void {
    this.detach("replaced");
    for (const pid of this.#deps.pids()) {
      const channel = this.#deps.connect(pid, {
        onMessage: (message) => this.#onMessage(old, message),
        onClose: () => this.#onClose(old),
      });
      const unknown = { report: undefined, release: undefined, behindPolls: undefined };
      const old: Old = { pid, channel, sent: {}, silentPolls: 0, isEnding: false, ...unknown };
      this.#all.add(old);
    }
    this.publish();
    this.#task.start();
  }

  /**
   * On `replaced`, the old processes switch to the successor. On `stop`, they drain and exit, like
   * this process.
   */
  detach(reason: "replaced" | "stop"): void {
    this.#task.stop();
    for (const { channel, release } of this.#all) {
      channel.send({ type: reason });
      void channel.close();
      release?.();
    }
    this.#all.clear();
  }

  /**
   * Call when the state has changed. A process gets the latest version once it has applied the
   * previous one.
   */
  publish(): void {
    if (this.#all.size === 0) return;
    const { keys, revoked, sources, accessLog, health } = this.#deps.state();
    for (const old of this.#all) {
      const { channel, sent } = old;
      if (revoked && revoked !== sent.revoked) channel.send({ type: "revoked", ids: revoked });
      if (keys !== undefined && keys !== sent.keys) channel.send({ type: "keys", keys });
      if (accessLog !== sent.accessLog) channel.send({ type: "access_log", mode: accessLog });
      old.sent = { ...sent, keys, revoked, accessLog };
      this.#sendVersion(old, sources);
      // Readiness overrides fit only the version that this process runs.
      const isNew = JSON.stringify(health) !== JSON.stringify(sent.health);
      if (health === undefined || !isNew || old.sent.sources !== sources) continue;
      channel.send({ type: "health", ...health });
      old.sent.health = health;
    }
  }

  #sendVersion(old: Old, sources: Sources | undefined): void {
    const { channel, sent } = old;
    if (sources === undefined || sources === sent.sources || old.behindPolls !== undefined) return;
    const known = new Set(sent.sources?.units.map(({ hash }) => hash));
    const units = sources.units.map((unit) => (known.has(unit.hash) ? unit.hash : unit));
    channel.send({ type: "version", manifest: sources.manifest, units });
    sent.sources = sources;
    old.behindPolls = 0;
  }

  /**
   * Adds the redirected connections of all old processes to those of this process. Supports one
   * request at a time.
   */
  async withRedirectedCalls(own: Promise<ReportedCalls>): Promise<ReportedCalls> {
    const all = await Promise.all([own, ...[...this.#all].map((old) => this.#callsOf(old))]);
    return {
      calls: all.flatMap(({ calls }) => calls),
      isWhole: all.every((reply) => reply.isWhole),
    };
  }

  #callsOf(old: Old): Promise<ReportedCalls> {
    return new Promise((resolve) => {
      const giveUp = (): void => resolve({ calls: [], isWhole: false });
      const timeout = this.#deps.timers.after(REPLY_TIMEOUT_MS, giveUp);
      old.resolveCalls = (reported) => {
        timeout.cancel();
        resolve(reported);
      };
      old.channel.send({ type: "list_redirected" });
    });
  }

  #onMessage(old: Old, message: FromOldProcess): void {
    if (message.type === "redirected_calls") old.resolveCalls?.(message);
    if (message.type === "applied") {
      old.behindPolls = undefined;
      this.publish();
    }
    if (message.type !== "report") return;
    old.report = message;
    old.silentPolls = 0;
    // Release first: a brief undercount rejects no client, but an overcount could.
    old.release?.();
    old.release = message.limitUsage && this.#deps.usage.count(message.limitUsage);
    if (message.calls !== undefined) this.#deps.onCalls(message.calls);
    for (const grown of message.series) {
      this.#table ??= new GrownTable();
      this.#table.add(grown);
    }
  }

  #onClose(old: Old): void {
    this.#all.delete(old);
    old.resolveCalls?.({ calls: [], isWhole: true });
    old.release?.();
    const connections = old.report?.connections ?? 0;
    if (connections > 0)
      this.#deps.log.warn("an old process died with open connections", {
        pid: old.pid,
        connections,
      });
  }

  #poll(): void {
    for (const old of this.#all) this.#checkLiveness(old);
    this.#endSurplus();
    this.publish();
  }

  /**
   * Stops the oldest processes beyond the limit. Rejecting the upgrade instead would lose no
   * connection, but any gateway client could then block a security fix.
   */
  #endSurplus(): void {
    const ageOf = ({ report }: Old): number => report?.replacedSeconds ?? 0;
    const lasting = [...this.#all]
      .filter((old) => !old.isEnding && old.report?.connections && ageOf(old) >= LASTING_SECONDS)
      .sort((old, other) => ageOf(old) - ageOf(other));
    for (const old of lasting.slice(this.#processesMax)) {
      this.#deps.log.warn("more old processes than --upgrade-processes-max: ending the oldest", {
        pid: old.pid,
        connections: old.report?.connections,
      });
      old.isEnding = true;
      old.channel.send({ type: "stop" });
    }
  }

  #checkLiveness(old: Old): void {
    if (old.behindPolls !== undefined) old.behindPolls++;
    if (Math.max(++old.silentPolls, old.behindPolls ?? 0) !== SILENT_POLLS_MAX) return;
    this.#deps.log.error("an old process stopped applying the configuration; killing it", {
      pid: old.pid,
    });
    this.#deps.kill(old.pid);
  }
}
