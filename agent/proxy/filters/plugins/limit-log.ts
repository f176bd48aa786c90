// Reports the limits that the proxy enforces for a plug-in. The sandbox reports its own.
import { limitExceeded } from "#agent/contracts/filters/plugin-limits.ts";
import { limitOf, type PluginConfig } from "#agent/policy/plugins.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";

const WARNING_INTERVAL_MS = 60_000;

/** The metric's reason, and the message's subject. */
const LIMITS = {
  waitTimeoutMs: ["timeout", "a message's wait for the plug-in"],
  bufferedBodyBytes: ["body_limit", "a buffered body"],
  callResponseBytes: ["call_limit", "the response to an HTTP call"],
  callTimeoutMs: ["call_limit", "an HTTP call"],
  callMemoryBytes: ["call_limit", "the memory of open HTTP calls"],
  openCalls: ["call_limit", "the number of open HTTP calls"],
} as const;

export class LimitLog {
  readonly #proxy: ProxyContext;
  /** By plug-in and limit. */
  readonly #silentUntilMs = new Map<string, number>();

  constructor(proxy: ProxyContext) {
    this.#proxy = proxy;
  }

  /** Counts the failure, logs it at most once a minute, and returns its message. */
  exceeded(config: PluginConfig, limit: keyof typeof LIMITS): string {
    const { context, deps } = this.#proxy;
    const { name: plugin } = config;
    const [reason, subject] = LIMITS[limit];
    const error = limitExceeded(subject, limit, limitOf(config, limit));
    deps.metrics.counter("ironmesh_plugin_failures_total", { plugin, reason }).add();
    const key = `${plugin} ${limit}`;
    if (context.recentMs >= (this.#silentUntilMs.get(key) ?? 0)) {
      this.#silentUntilMs.set(key, context.recentMs + WARNING_INTERVAL_MS);
      deps.log.warn("plug-in failed", { plugin, reason, error });
    }
    return error;
  }
}
