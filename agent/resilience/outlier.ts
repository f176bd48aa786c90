// Outlier detection (passive health checking), as in Envoy, with Istio's fields. An endpoint that
// fails several times in a row is ejected, for longer each time. All counts are in slots, so the
// threads of an agent share them.

import { assert } from "#agent/base/assert.ts";
import { LOCAL_DIAL_ERRORS, UNREACHABLE } from "#agent/base/net/net.ts";
import type { Slots } from "#agent/base/slots.ts";
import type { Endpoint, OutlierPolicy } from "#agent/policy/clusters.ts";
import { isDown } from "./host-health.ts";

/** Envoy's max_ejection_time. A longer baseEjectionTime replaces it. */
const EJECTION_MS_MAX = 300_000;
/** Dials from an outage of all endpoints may still fail for this long. */
const RECOVERY_MS = 5_000;

/**
 * The outcome of an attempt, for health purposes. `gateway_error` is 502, 503 or 504, which also
 * count as 5xx. So do local origin failures (`no_response`), unless they are counted separately.
 * `unreachable` is such a failure too, unless all endpoints are: ejections would only prolong an
 * outage of this host's own link.
 */
export type Verdict = "success" | "server_error" | "gateway_error" | "no_response" | "unreachable";

/** Errors of a dial whose cause may be this host or its link. */
const UNREACHABLE_CODES = [...UNREACHABLE, ...LOCAL_DIAL_ERRORS, "host_down", "EMFILE", "ENFILE"];

export const verdictOfDial = (code = ""): Verdict =>
  UNREACHABLE_CODES.includes(code) ? "unreachable" : "no_response";

/** `errorCodes` are the statuses that count as errors. The default is 5xx. */
export function verdictOf(status: number, errorCodes?: readonly number[]): Verdict {
  if (errorCodes === undefined ? status < 500 : !errorCodes.includes(status)) return "success";
  return status === 502 || status === 503 || status === 504 ? "gateway_error" : "server_error";
}

/**
 * Slots hold the low 32 bits of the monotonic clock, so times are compared by difference. A
 * difference longer than any ejection is a leftover from before the clock wrapped.
 */
export function isEjected(untilMs: number, nowMs: number): boolean {
  if (untilMs === 0) return false;
  const leftMs = (untilMs - nowMs) | 0;
  return leftMs > 0 && leftMs < LEFT_MS_MAX;
}
const LEFT_MS_MAX = 2 ** 30;

/**
 * The increment for one local origin failure. These are counted in the upper bits of the gateway
 * error slot.
 */
const LOCAL = 2 ** 16;
/** Leaves room in the slot's 15 upper bits for threads that count at the same time. */
const LOCAL_FAILURES_MAX = 32_000;

export interface Ejection {
  readonly endpoint: Endpoint;
  readonly forMs: number;
}

export class OutlierDetector {
  readonly #policy: OutlierPolicy;
  readonly #endpoints: readonly Endpoint[];
  readonly #slots: Slots;
  readonly #onEject: (ejection: Ejection) => void;
  /** The ids of the endpoints whose last attempt on this thread was `unreachable`. */
  readonly #unreachable = new Set<string>();
  #outageMs = Number.NEGATIVE_INFINITY;

  constructor(
    config: { policy: OutlierPolicy; endpoints: readonly Endpoint[] },
    deps: { slots: Slots; onEject(ejection: Ejection): void },
  ) {
    this.#policy = config.policy;
    this.#endpoints = config.endpoints;
    this.#slots = deps.slots;
    this.#onEject = deps.onEject;
  }

  report(endpoint: Endpoint, verdict: Verdict, nowMs: number): void {
    if (verdict === "unreachable") this.#onUnreachable(endpoint, nowMs);
    else {
      if (this.#unreachable.size > 0) this.#unreachable.delete(endpoint.id);
      this.#record(endpoint, verdict, nowMs);
    }
  }

  #onUnreachable(endpoint: Endpoint, nowMs: number): void {
    const unreachable = this.#unreachable.add(endpoint.id);
    const isUsable = (one: Endpoint): boolean =>
      !unreachable.has(one.id) &&
      !isDown(this.#slots, one) &&
      !isEjected(this.#slots.read(one.slots.ejectedUntilMs), nowMs);
    if (!this.#endpoints.some(isUsable)) {
      this.#outageMs = nowMs;
      for (const { id, slots } of this.#endpoints)
        if (unreachable.has(id)) this.#clear(slots.ejectedUntilMs);
    } else if (nowMs - this.#outageMs >= RECOVERY_MS) this.#record(endpoint, "no_response", nowMs);
  }

  #record(endpoint: Endpoint, verdict: Exclude<Verdict, "unreachable">, nowMs: number): void {
    const { consecutiveLocal } = this.#policy;
    if (consecutiveLocal === undefined)
      this.#count(endpoint, verdict === "no_response" ? "gateway_error" : verdict, nowMs);
    else if (verdict !== "no_response") {
      const both = endpoint.slots.consecutiveGatewayErrors;
      const value = this.#slots.read(both);
      if (value >= LOCAL) this.#slots.write(both, value % LOCAL);
      this.#count(endpoint, verdict, nowMs);
    } else {
      const both = endpoint.slots.consecutiveGatewayErrors;
      // The count stops at its bound, or it would overflow while maxEjectionPercent forbids an ejection.
      const bound = Math.min(consecutiveLocal, LOCAL_FAILURES_MAX) * LOCAL;
      if (this.#slots.read(both) >= bound || this.#slots.add(both, LOCAL) >= bound)
        this.#eject(endpoint, nowMs);
    }
  }

  #count(
    endpoint: Endpoint,
    verdict: Exclude<Verdict, "no_response" | "unreachable">,
    nowMs: number,
  ): void {
    const { consecutive5xx, consecutiveGatewayErrors } = endpoint.slots;
    if (verdict !== "gateway_error") this.#clear(consecutiveGatewayErrors);
    if (verdict === "success") {
      this.#clear(consecutive5xx);
      return;
    }
    const failures = this.#slots.add(consecutive5xx, 1);
    let isOver = this.#policy.consecutive5xx > 0 && failures >= this.#policy.consecutive5xx;
    if (verdict === "gateway_error") {
      const bound = this.#policy.consecutiveGatewayErrors;
      const gateway = this.#slots.add(consecutiveGatewayErrors, 1);
      isOver ||= bound > 0 && gateway >= bound;
    }
    if (isOver) this.#eject(endpoint, nowMs);
  }

  #clear(slot: number): void {
    if (this.#slots.read(slot) !== 0) this.#slots.write(slot, 0);
  }

  #eject(endpoint: Endpoint, nowMs: number): void {
    const slots = this.#slots;
    const before = slots.read(endpoint.slots.ejectedUntilMs);
    if (isEjected(before, nowMs) || !this.#mayEjectAnother(nowMs)) return;
    const ejections = this.#ejectionsNow(endpoint, before, nowMs) + 1;
    const boundMs = Math.max(EJECTION_MS_MAX, this.#policy.baseEjectionMs);
    const forMs = Math.min(this.#policy.baseEjectionMs * ejections, boundMs);
    assert(ejections >= 1 && forMs <= boundMs, "an ejection counts, and ends within its bound");
    const untilMs = (nowMs + forMs) | 0 || 1; // 0 means: never ejected
    // The first thread to write performs the ejection. The others saw the same failures.
    if (slots.exchange(endpoint.slots.ejectedUntilMs, before, untilMs) !== before) return;
    slots.write(endpoint.slots.ejections, ejections);
    slots.write(endpoint.slots.consecutive5xx, 0);
    slots.write(endpoint.slots.consecutiveGatewayErrors, 0);
    this.#onEject({ endpoint, forMs });
  }

  /**
   * As in Envoy since 1.28, the endpoint to be ejected counts too, so a small cluster may never
   * eject one.
   */
  #mayEjectAnother(nowMs: number): boolean {
    let ejected = 1;
    for (const endpoint of this.#endpoints) {
      if (isEjected(this.#slots.read(endpoint.slots.ejectedUntilMs), nowMs)) ejected++;
    }
    return (ejected * 100) / this.#endpoints.length <= this.#policy.maxEjectionPercent;
  }

  /**
   * Each interval without ejection reduces the count by one. It is computed on demand, so no timer
   * is needed.
   */
  #ejectionsNow(endpoint: Endpoint, untilMs: number, nowMs: number): number {
    const ejections = this.#slots.read(endpoint.slots.ejections);
    if (ejections === 0 || untilMs === 0) return 0;
    const healthyMs = Math.max(0, (nowMs - untilMs) | 0);
    return Math.max(0, ejections - Math.floor(healthyMs / this.#policy.intervalMs));
  }
}
