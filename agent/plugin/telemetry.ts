// The logs and metrics of one plug-in. A plug-in controls their content, so both are bounded.

import { readText } from "#agent/base/bytes.ts";
import type { LogFields, LogLevel } from "#agent/base/log.ts";
import type { PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import type { PluginDeps } from "./deps.ts";
import type { PluginFailure } from "./plugin.ts";
import type { UsageObserver } from "./sandbox/budget.ts";
import { requireStack } from "./sandbox/trap.ts";

const WARNINGS_PER_SECOND_MAX = 5;
const NOTICES_MAX = 32;

/** Envoy's levels. */
export const LOG_LEVEL = { trace: 0, debug: 1, info: 2, warn: 3, error: 4, critical: 5 } as const;

export class PluginTelemetry implements UsageObserver {
  readonly #plugin: string;
  readonly #lineBytesMax: number;
  readonly #deps: PluginDeps;
  readonly #cpu: { add(seconds: number): void } | undefined;
  readonly #memory: { add(bytes: number): void } | undefined;
  readonly #failures = new Map<string, { add(count: number): void } | undefined>();
  readonly #notices = new Set<string>();
  /** Separate limits, so that a plug-in's own lines cannot hide its failures. */
  readonly #lines: LineLimit;
  readonly #warnings = new LineLimit(WARNINGS_PER_SECOND_MAX);

  constructor(plugin: string, limits: PluginLimits, deps: PluginDeps) {
    this.#lines = new LineLimit(limits.logLinesPerSecond);
    this.#lineBytesMax = limits.logLineBytes;
    this.#plugin = plugin;
    this.#deps = deps;
    this.#cpu = deps.metrics?.counter("ironmesh_plugin_cpu_seconds_total", { plugin });
    this.#memory = deps.metrics?.gauge("ironmesh_plugin_memory_bytes", { plugin });
  }

  /** The lowest of LOG_LEVEL that is written. */
  get level(): number {
    return this.#deps.log.isDebug ? LOG_LEVEL.trace : LOG_LEVEL.info;
  }

  usedCpu(ms: number): void {
    this.#cpu?.add(ms / 1_000);
  }

  usedMemory(changeBytes: number): void {
    this.#memory?.add(changeBytes);
  }

  /** Writes a plug-in's own line. Its errors become warnings, because the agent itself is healthy. */
  log(level: number, bytes: Uint8Array): void {
    if (level < this.level || !this.#lines.admits(this.#deps.clock.nowMs())) return;
    const text = readText(bytes, 0, Math.min(bytes.length, this.#lineBytesMax)).trimEnd();
    const name = level < LOG_LEVEL.info ? "debug" : level === LOG_LEVEL.info ? "info" : "warn";
    this.#write(name, "plug-in log", { text, dropped: this.#lines.takeDropped() });
  }

  failed(reason: PluginFailure["reason"] | "script_error", error: string): void {
    if (!this.#failures.has(reason)) {
      const labels = { plugin: this.#plugin, reason };
      this.#failures.set(
        reason,
        this.#deps.metrics?.counter("ironmesh_plugin_failures_total", labels),
      );
    }
    this.#failures.get(reason)?.add(1);
    if (!this.#warnings.admits(this.#deps.clock.nowMs())) return;
    this.#write("warn", "plug-in failed", { reason, error, dropped: this.#warnings.takeDropped() });
  }

  unsupported(name: string): void {
    this.#once("plug-in called an unsupported function", name);
  }

  rejectedHeader(name: string): void {
    this.#once("plug-in header change rejected: invalid, reserved or too large", name);
  }

  #once(message: string, fullName: string): void {
    const name = fullName.slice(0, 100);
    if (this.#notices.size >= NOTICES_MAX || this.#notices.has(name)) return;
    this.#notices.add([...name].join("")); // a slice would retain the whole string
    this.#write("warn", message, { name });
  }

  #write(level: LogLevel, message: string, fields: LogFields): void {
    requireStack();
    this.#deps.log[level](message, { plugin: this.#plugin, ...fields });
  }
}

class LineLimit {
  readonly #perSecond: number;
  #left = 0;
  #renewsAtMs = Number.NEGATIVE_INFINITY;
  #dropped = 0;

  constructor(perSecond: number) {
    this.#perSecond = perSecond;
  }

  admits(nowMs: number): boolean {
    if (nowMs >= this.#renewsAtMs) {
      this.#renewsAtMs = nowMs + 1_000;
      this.#left = this.#perSecond;
    }
    if (this.#left-- > 0) return true;
    this.#dropped++;
    return false;
  }

  takeDropped(): number | undefined {
    const dropped = this.#dropped;
    this.#dropped = 0;
    return dropped === 0 ? undefined : dropped;
  }
}
