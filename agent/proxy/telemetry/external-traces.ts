// Rate limits the sampling that clients outside the mesh can force. Above the limit the agent
// restarts the trace, as W3C allows at a trust boundary.
// https://www.w3.org/TR/trace-context/#denial-of-service
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { Counter } from "#agent/observe/metrics/series.ts";
import type { Tracing } from "#agent/policy/telemetry.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { TraceContext } from "#agent/protocol/trace-context.ts";
import { TRACE_HEADERS } from "#agent/protocol/trace-headers.ts";
import type { DataPlaneDeps } from "#agent/proxy/connection/deps.ts";
import type { TraceGate } from "#agent/proxy/http/request/request-trace.ts";

/** Unless a Telemetry sets the rate. */
const DEFAULT_PER_SECOND = 100;
const BURST_SECONDS = 10;
/** Maximum distinct rates per thread. One more resets all limiters. */
const RATES_MAX = 1_024;

export class ExternalTraceLimiter implements TraceGate {
  readonly #deps: Pick<DataPlaneDeps, "clock" | "metrics">;
  readonly #context = new TraceContext();
  /**
   * Keyed by rate rather than by rule, because each snapshot has new rule objects and must not
   * refill the buckets.
   */
  readonly #limiters = new Map<number, KeyedRateLimiter>();
  #restarted: Counter | undefined;

  constructor(deps: Pick<DataPlaneDeps, "clock" | "metrics">) {
    this.#deps = deps;
  }

  limit(rule: Tracing | undefined, owner: string, head: RequestHead): void {
    if (rule === undefined || rule.percent === 100) return;
    const perSecond = rule.externalPerSecond ?? DEFAULT_PER_SECOND;
    this.#context.read(head);
    if (this.#context.isSampled !== true) return;
    if (perSecond > 0 && this.#limiterFor(perSecond).take(owner) === 0) return;
    for (const name of TRACE_HEADERS) head.drop(name);
    this.#restarted ??= this.#deps.metrics.counter("ironmesh_traces_restarted_total");
    this.#restarted.add();
  }

  #limiterFor(perSecond: number): KeyedRateLimiter {
    const known = this.#limiters.get(perSecond);
    if (known !== undefined) return known;
    if (this.#limiters.size >= RATES_MAX) this.#limiters.clear();
    const budget = { burst: BURST_SECONDS * perSecond, refillMs: 1_000 / perSecond };
    const made = new KeyedRateLimiter(budget, this.#deps.clock);
    this.#limiters.set(perSecond, made);
    return made;
  }
}
