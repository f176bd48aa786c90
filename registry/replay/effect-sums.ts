// Adds up the effects on single calls, by edge and over all hosts.

import type { ConnectionAttributes, RecordedCall } from "#agent/api/messages/call-record.ts";
import { isBreaking, type PredictedEffect } from "#agent/api/operator/prediction.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import type { CallEffect } from "./outcome.ts";

const REQUESTS_LISTED_MAX = 3;

type Edge = Pick<PredictedEffect, "caller" | "service" | "workload" | "port" | "isGateway">;

interface Sum {
  readonly effect: CallEffect & Pick<PredictedEffect, "reporter">;
  weight: number;
  perSecond: number;
  count: number;
  idleMs: number;
  /** The weight of each request's text. */
  readonly requests: Map<string, number>;
}

/** Shares follow the current rates. The counts matter only on an idle edge. */
export const weightOf = ({ perSecond, count }: RecordedCall): number =>
  perSecond + (1 + count) * 1e-12;

class EdgeSums {
  readonly #edge: Edge;
  readonly #sums = new Map<string, Sum>();
  #weight = 0;

  constructor(edge: Edge) {
    this.#edge = edge;
  }

  /** Call it for unaffected calls too, because they count towards the shares. */
  add(
    call: RecordedCall,
    ofPolicies: readonly CallEffect[],
    ofRoutes: readonly CallEffect[],
  ): void {
    this.#weight += weightOf(call);
    for (const effect of ofPolicies) this.#addEffect(call, effect, "destination");
    for (const effect of ofRoutes) this.#addEffect(call, effect, "source");
  }

  #addEffect(call: RecordedCall, effect: CallEffect, reporter: PredictedEffect["reporter"]): void {
    const { kind, to, reason, share } = effect;
    const key = `${reporter} ${kind} ${to?.service} ${to?.subset} ${reason}`;
    const sum = this.#sums.getOrInsertComputed(key, () => ({
      effect: { ...effect, reporter },
      weight: 0,
      perSecond: 0,
      count: 0,
      idleMs: call.idleMs,
      requests: new Map(),
    }));
    sum.weight += share * weightOf(call);
    sum.perSecond += share * call.perSecond;
    sum.count += share * call.count;
    sum.idleMs = Math.min(sum.idleMs, call.idleMs);
    const text = `${call.request?.method ?? ""} ${call.request?.path ?? ""}`.trim();
    if (text !== "") sum.requests.set(text, (sum.requests.get(text) ?? 0) + weightOf(call));
  }

  get effects(): PredictedEffect[] {
    return [...this.#sums.values()].map(({ effect, weight, requests, ...counts }) => ({
      ...effect,
      ...this.#edge,
      ...counts,
      share: Number((weight / this.#weight).toPrecision(6)),
      requests: [...requests]
        .sort(([, a], [, b]) => b - a)
        .slice(0, REQUESTS_LISTED_MAX)
        .map(([text]) => text),
    }));
  }
}

export class EffectSums {
  readonly #edges = new Map<string, EdgeSums>();

  of({
    side,
    caller = UNKNOWN,
    service = UNKNOWN,
    workload,
    port,
  }: ConnectionAttributes): EdgeSums {
    const edge: Edge = {
      caller,
      service,
      port,
      workload: side === "outbound" ? undefined : workload,
      ...(side === "gateway" ? { isGateway: true } : {}),
    };
    const key = JSON.stringify(edge);
    return this.#edges.getOrInsertComputed(key, () => new EdgeSums(edge));
  }

  /** In the order of Prediction.effects. */
  get effects(): PredictedEffect[] {
    return [...this.#edges.values()]
      .flatMap(({ effects }) => effects)
      .sort((a, b) => Number(isBreaking(b)) - Number(isBreaking(a)) || b.perSecond - a.perSecond);
  }
}
