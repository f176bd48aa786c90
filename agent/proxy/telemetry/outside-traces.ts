// Bounds the sampling that callers from outside the mesh can force. Beyond the bound the agent restarts the trace, as W3C allows at a trust boundary.
// https://www.w3.org/TR/trace-context/#denial-of-service
import { Budgets } from "../../base/budgets.ts";
import type { Tracing } from "../../policy/telemetry.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { TraceContext } from "../../protocol/trace-context.ts";
import { TRACE_HEADERS } from "../../protocol/trace-headers.ts";
import type { DataPlaneDeps } from "../connection/deps.ts";
import type { TraceGate } from "../http/request-trace.ts";

const BURST_SECONDS = 10;

export class OutsideTraces implements TraceGate {
  readonly #deps: Pick<DataPlaneDeps, "clock" | "metrics">;
  readonly #context = new TraceContext();
  /** Each workload has a rule of its own. */
  readonly #admits = new WeakMap<Tracing, () => boolean>();

  constructor(deps: Pick<DataPlaneDeps, "clock" | "metrics">) {
    this.#deps = deps;
  }

  limit(rule: Tracing | undefined, head: RequestHead, byDefault?: number): void {
    const perSecond = rule?.outsidePerSecond ?? byDefault;
    if (rule === undefined || perSecond === undefined || rule.percent === 100) return;
    this.#context.read(head);
    if (this.#context.isSampled !== true) return;
    const admits = this.#admits.get(rule) ?? this.#newLimit(rule, perSecond);
    if (!admits()) for (const name of TRACE_HEADERS) head.drop(name);
  }

  #newLimit(rule: Tracing, perSecond: number): () => boolean {
    const { clock, metrics } = this.#deps;
    const budget = { burst: BURST_SECONDS * perSecond, regainMs: 1_000 / perSecond };
    const budgets = new Budgets(budget, clock);
    const restarted = metrics.counter("ironmesh_traces_restarted_total");
    const admits = (): boolean => {
      const hasRoom = perSecond > 0 && budgets.take("") === 0;
      if (!hasRoom) restarted.add();
      return hasRoom;
    };
    this.#admits.set(rule, admits);
    return admits;
  }
}
