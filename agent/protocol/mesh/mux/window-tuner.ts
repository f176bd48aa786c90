// Sizes the receive window of a stream by its bandwidth-delay product. Growth beyond the base
// window comes from the agent's budget, and an idle stream returns it.

import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import type { WindowBudget } from "#agent/base/net/window-budget.ts";
import { BdpEstimator } from "#agent/protocol/bdp-estimator.ts";
import { WINDOW_BYTES, WINDOW_BYTES_MAX } from "./frame.ts";

/** A stream that reads less than one window in this time counts as idle. */
export const IDLE_AFTER_MS = 5_000;
/**
 * A shorter round trip counts as this long. A fast transfer would otherwise use up its window several
 * times in a millisecond, and each time costs both agents two wake-ups and some short packets.
 */
const ROUND_TRIP_MS_MIN = 1;

export interface WindowTunerDeps {
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  readonly budget: WindowBudget;
}

export class WindowTuner {
  growthBytes = 0;
  readonly #peer: string;
  readonly #deps: WindowTunerDeps;
  readonly #onIdle: () => void;
  #estimator: BdpEstimator | undefined;
  #recentBytes = 0;
  #idleCheck: Timer | undefined;

  /** `onIdle` should take back the peer's unused credit, and then call shrink(). */
  constructor(peer: string, deps: WindowTunerDeps, onIdle: () => void) {
    this.#peer = peer;
    this.#deps = deps;
    this.#onIdle = onIdle;
  }

  /** Records bytes that the owner has read. `rttMs` is 0 until it was measured, or if it is too short for that. */
  onRead(bytes: number, rttMs: number, baseBytes: number): void {
    const nowMs = this.#deps.clock.nowMs();
    this.#recentBytes += bytes;
    this.#estimator ??= new BdpEstimator(nowMs);
    const roundTripMs = this.#deps.budget.isContended ? rttMs : Math.max(rttMs, ROUND_TRIP_MS_MIN);
    const wanted = this.#estimator.onRead(bytes, nowMs, roundTripMs) - baseBytes;
    const growth = Math.min(wanted, WINDOW_BYTES_MAX - WINDOW_BYTES) - this.growthBytes;
    if (growth > 0) this.#grow(this.#deps.budget.acquire(this.#peer, growth));
  }

  /**
   * Accounts for the unread bytes of a restored stream, even beyond the budget. A peer could
   * otherwise free its share by pausing and resuming full streams.
   */
  restore(unreadBytes: number): void {
    const growth = Math.max(0, unreadBytes - WINDOW_BYTES);
    this.#deps.budget.charge(this.#peer, growth);
    this.#grow(growth);
  }

  /** Returns all growth to the budget, except for `neededBytes`. */
  shrink(neededBytes: number): void {
    const growthBytes = Math.min(this.growthBytes, Math.max(0, neededBytes));
    this.#deps.budget.release(this.#peer, this.growthBytes - growthBytes);
    this.growthBytes = growthBytes;
    this.#estimator = undefined;
    if (growthBytes > 0) return;
    this.#idleCheck?.cancel();
    this.#idleCheck = undefined;
  }

  #grow(bytes: number): void {
    this.growthBytes += bytes;
    if (bytes > 0 && this.#idleCheck === undefined) this.#scheduleIdleCheck();
  }

  #scheduleIdleCheck(): void {
    this.#recentBytes = 0;
    this.#idleCheck = this.#deps.timers.after(IDLE_AFTER_MS, () => {
      const isIdle = this.#recentBytes < WINDOW_BYTES + this.growthBytes;
      this.#scheduleIdleCheck();
      if (isIdle) this.#onIdle();
    });
  }
}
