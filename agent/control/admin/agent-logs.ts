// Writes the agent's own log and the data threads' access logs from the main thread. No write
// blocks that thread.

import type { AgentWarning } from "#agent/api/session/admin.ts";
import { type Clock, type Timer, type Timers, within } from "#agent/base/clock.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { LineLog, type LineWriter, type LogFields, type LogLevel } from "#agent/base/log.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import { LineConsumer } from "#agent/observe/logs/line-consumer.ts";
import { LineQueue } from "#agent/observe/logs/line-queue.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";
import { GrownTable } from "#agent/observe/metrics/series-growth.ts";
import { standardStream } from "#agent/os/files/standard-stream.ts";
import type { LogDestination } from "#agent/policy/telemetry.ts";

export interface AgentLogsConfig {
  readonly logLevel: LogLevel;
  readonly logDir: string;
}

export interface AgentLogsDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  onLevel(): void;
}

/** Queue capacity per destination. */
const QUEUE_BYTES_MAX = 4_194_304;
/** An idle destination is closed after one to two of these intervals. */
const IDLE_MS = 300_000;
const FLUSH_WITHIN_MS = 1_000;
/**
 * Rate limit for warnings, per destination. A dead UDP port or a slightly slow reader fails and
 * recovers every second.
 */
const WARNINGS = { burst: 6, refillMs: 30_000 };
const STDOUT: LogDestination = { is: "stdout" };

interface Sink {
  readonly name: string;
  readonly queue: LineQueue;
  isUsed: boolean;
}

export class AgentLogs implements Subsystem {
  readonly log: LineLog;
  readonly accessLines: LineConsumer;
  readonly #config: AgentLogsConfig;
  readonly #deps: AgentLogsDeps;
  readonly #own: LineQueue;
  /** Keyed by the destination's JSON. */
  readonly #sinks = new Map<string, Sink>();
  #dropped: GrownTable | undefined;
  #levelEnd: Timer | undefined;

  constructor(config: AgentLogsConfig, deps: AgentLogsDeps) {
    this.#config = config;
    this.#deps = deps;
    this.accessLines = new LineConsumer({
      timers: deps.timers,
      write: (...batch) => this.writeAccess(...batch),
    });
    this.#own = this.#queue("stderr", standardStream(2));
    this.log = new LineLog(config.logLevel, {
      write: (line) => this.#own.add(Buffer.from(line)),
      wallMs: () => deps.clock.wallMs(),
    });
  }

  /** Changes the log level for `forMs`, then restores the configured level. */
  setLevel(level: LogLevel, forMs: number): void {
    const use = (next: LogLevel): void => {
      this.log.level = next;
      this.#deps.onLevel();
    };
    this.#levelEnd?.cancel();
    this.#levelEnd = this.#deps.timers.after(forMs, () => use(this.#config.logLevel));
    use(level);
    this.log.info("log level changed", { to: level, seconds: forMs / 1_000 });
  }

  /** Copies `lines`. `dropped` counts the lines that did not fit in the data thread's buffer. */
  writeAccess(lines: Uint8Array, dropped: number, to = STDOUT): void {
    const key = JSON.stringify(to);
    const sink = this.#sinks.get(key) ?? this.#open(key, to);
    sink.isUsed = true;
    sink.queue.add(lines);
    this.countDropped(sink.name, dropped);
  }

  get series(): readonly TableView[] {
    return this.#dropped === undefined ? [] : [this.#dropped];
  }

  get warnings(): AgentWarning[] {
    return [...this.#sinks.values()]
      .filter(({ queue }) => queue.failure !== undefined)
      .map(({ name, queue }) => ({
        code: "access_log_failed",
        message: `cannot write the access log to ${name}: ${queue.failure}`,
        hint: "check that destination; traffic is not affected, and `ironmesh_log_lines_dropped_total` counts the lost lines",
      }));
  }

  /** Call before the process exits. */
  async flush(): Promise<void> {
    this.accessLines.read();
    const queues = [...[...this.#sinks.values()].map(({ queue }) => queue), this.#own];
    const flushed = Promise.all(queues.map((queue) => queue.flush()));
    await within(this.#deps.timers, FLUSH_WITHIN_MS, flushed);
  }

  #open(key: string, to: LogDestination): Sink {
    const { logDir } = this.#config;
    const name =
      to.is === "file" ? `${logDir}/${to.name}` : to.is === "syslog" ? to.address : to.is;
    const queue = this.#queue(name, writerOf(to, name));
    const sink = { name, queue, isUsed: true };
    const closeIfIdle = (): void => {
      if (sink.isUsed) this.#deps.timers.after(IDLE_MS, closeIfIdle);
      else if (this.#sinks.delete(key)) queue.close();
      sink.isUsed = false;
    };
    this.#sinks.set(key, sink);
    if (to.is !== "stdout") closeIfIdle();
    return sink;
  }

  #queue(output: string, writer: LineWriter): LineQueue {
    const limiter = new KeyedRateLimiter(WARNINGS, this.#deps.clock);
    const warn = (message: string, fields: LogFields): void => {
      if (limiter.take(output) === 0) this.log.warn(message, { output, ...fields });
    };
    return new LineQueue(
      { bytesMax: QUEUE_BYTES_MAX },
      {
        writer,
        timers: this.#deps.timers,
        onDropped: (lines) => this.countDropped(output, lines),
        onFailing: (reason) => warn("cannot write a log", { reason }),
        onRecovered: (lost) => warn("writing a log again", { lost }),
      },
    );
  }

  countDropped(output: string, lines: number): void {
    if (lines === 0) return;
    this.#dropped ??= new GrownTable();
    const name = "ironmesh_log_lines_dropped_total";
    this.#dropped.add({
      name,
      type: "counter",
      labels: { output },
      buckets: undefined,
      cells: [lines],
    });
  }
}

/** Loads the file or syslog writer lazily, at the first line. */
function writerOf(to: LogDestination, name: string): LineWriter {
  if (to.is === "stdout") return standardStream(1);
  let writer: LineWriter | undefined;
  const load = async (): Promise<void> => {
    writer =
      to.is === "file"
        ? (await import("#agent/os/files/log-file.ts")).logFile({ ...to, path: name })
        : (await import("#agent/os/files/syslog.ts")).syslogWriter(to.address, to.facility);
    await writer.open?.();
  };
  return {
    open: () => (writer === undefined ? load() : writer.open?.()),
    write: (lines) => writer?.write(lines),
    close: () => writer?.close?.(),
  };
}
