// A data thread's logs, which it passes to the main thread for writing. The code for formats,
// taps and expressions is loaded on demand.
import type { Clock } from "#agent/base/clock.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { Lazy } from "#agent/base/lazy.ts";
import type { Log, LogFields, LogLevel } from "#agent/base/log.ts";
import type { FromThread } from "#agent/control/supervisor/thread-messages.ts";
import { AccessLog, type AccessLogMode } from "#agent/observe/logs/access-log.ts";
import type { AccessOutputs, OpenLogExport } from "#agent/observe/logs/access-outputs.ts";
import { FlightRecorder } from "#agent/observe/logs/flight-recorder.ts";
import { LineProducer } from "#agent/observe/logs/shared-lines.ts";
import type { SeriesTable } from "#agent/observe/metrics/series.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { AccessRule, LogDestination } from "#agent/policy/telemetry.ts";

interface ThreadLogsDeps {
  readonly loop: Loop;
  readonly metrics: SeriesTable;
  send(message: FromThread): void;
  /** Terminates the thread. */
  fail(error: unknown): void;
}

const STDOUT: LogDestination = { is: "stdout" };

export class ThreadLogs {
  readonly log: Log & { isDebug: boolean };
  readonly access: AccessLog;
  readonly recorder: FlightRecorder;
  readonly #deps: ThreadLogsDeps;
  /** Keyed by the destination's JSON. */
  readonly #producers = new Map<string, LineProducer>();
  #outputs: AccessOutputs | undefined;
  #openExport: OpenLogExport | undefined;
  #loading: Promise<AccessOutputs> | undefined;
  readonly #expressions = new Lazy(async () => {
    const { loop, metrics } = this.#deps;
    const { Evaluator } = await loop.waitFor(import("#agent/observe/expressions/evaluator.ts"));
    const { ExpressionTags } = await loop.waitFor(
      import("#agent/observe/expressions/expression-tags.ts"),
    );
    const evaluator = new Evaluator();
    return { evaluator, tags: new ExpressionTags(metrics, evaluator) };
  });

  constructor(mode: AccessLogMode, deps: ThreadLogsDeps) {
    this.#deps = deps;
    this.log = forwardingLog(deps.loop, deps.send);
    const stdout = this.#open(STDOUT);
    this.access = new AccessLog(mode, {
      write: (line) => stdout.add(line),
      writeAudit: (owner, lines) => deps.send({ type: "audit", owner, lines }),
    });
    this.recorder = new FlightRecorder(deps.loop);
    this.access.recorder = this.recorder;
    this.setMode(mode);
  }

  /** An enabled log also retains its last lines for `meshctl logs`. */
  setMode(mode: AccessLogMode): void {
    this.access.mode = mode;
    if (mode !== "off") this.withOutputs(() => {});
  }

  /** Calls `serve` once the snapshot's logs and tags are set up, so that they see its first call. */
  update(snapshot: Snapshot, loadExports: () => Promise<OpenLogExport>, serve: () => void): void {
    const all = [snapshot.host, ...snapshot.workloads].flatMap(({ telemetry }) => telemetry ?? []);
    const rules = all.flatMap(({ accessLogs = {} }) =>
      Object.values<readonly AccessRule[]>(accessLogs).flat(),
    );
    const hasTags = all
      .flatMap(({ metrics = [] }) => metrics.flatMap(({ overrides }) => overrides))
      .some(({ tags }) => tags.some(([, value]) => typeof value !== "string"));
    const update = (outputs: AccessOutputs | undefined): void => {
      const { evaluator, tags } = this.#expressions.value ?? {};
      outputs?.update(snapshot, { openExport: this.#openExport, evaluator });
      this.#closeUnused(rules);
      tags?.update(snapshot);
      this.access.tags = hasTags ? tags : undefined;
      serve();
    };
    const loads: Promise<unknown>[] = [];
    if (this.#openExport === undefined && rules.some(({ to }) => to.is === "otlp"))
      loads.push(loadExports().then((open) => (this.#openExport = open)));
    if (this.#expressions.value === undefined && (hasTags || rules.some(({ filter }) => filter)))
      loads.push(this.#expressions.load());
    if (rules.length === 0 && !hasTags) update(this.#outputs);
    else if (loads.length === 0) this.withOutputs(update);
    else
      Promise.all(loads)
        .then(() => this.withOutputs(update))
        .catch(this.#deps.fail);
  }

  #open(to: LogDestination): LineProducer {
    const key = JSON.stringify(to);
    const producer =
      this.#producers.get(key) ??
      new LineProducer((event) => this.#deps.send({ type: "access", to, event }));
    this.#producers.set(key, producer);
    return producer;
  }

  #closeUnused(rules: readonly AccessRule[]): void {
    const used = new Set(rules.map(({ to }) => JSON.stringify(to)));
    const stdout = this.#open(STDOUT);
    for (const [key, producer] of this.#producers) {
      if (used.has(key) || producer === stdout) continue;
      producer.release();
      this.#producers.delete(key);
    }
  }

  /** Call it when the thread is idle. */
  releaseMemory(): void {
    for (const producer of this.#producers.values()) producer.shrink();
  }

  /** Calls `use` at once if the code is loaded, and otherwise after loading it. */
  withOutputs(use: (outputs: AccessOutputs) => void): void {
    if (this.#outputs !== undefined) {
      use(this.#outputs);
      return;
    }
    const { loop, fail } = this.#deps;
    this.#loading ??= loop
      .waitFor(import("#agent/observe/logs/access-outputs.ts"))
      .then(({ AccessOutputs }) => {
        this.#outputs = new AccessOutputs({
          accessLog: this.access,
          clock: loop,
          timers: loop.wheel,
          open: (to) => this.#open(to),
        });
        return this.#outputs;
      });
    this.#loading.then(use).catch(fail);
  }
}

/**
 * Rate limit for debug lines, per message and thread. Under load, each connection would otherwise
 * log several.
 */
const DEBUG_LINES = { burst: 100, refillMs: 50 };

function forwardingLog(clock: Clock, send: ThreadLogsDeps["send"]): ThreadLogs["log"] {
  const line =
    (level: LogLevel) =>
    (message: string, fields?: LogFields): void =>
      send({ type: "log", level, message, fields });
  const limiter = new KeyedRateLimiter(DEBUG_LINES, clock);
  const suppressed = new Map<string, number>();
  return {
    isDebug: false,
    error: line("error"),
    warn: line("warn"),
    info: line("info"),
    debug(message, fields) {
      const before = suppressed.get(message);
      if (limiter.take(message) > 0) suppressed.set(message, (before ?? 0) + 1);
      else {
        suppressed.delete(message);
        line("debug")(message, { ...fields, suppressed: before });
      }
    },
  };
}
