// Passive health tracking for hosts in other networks, which this network's gossip pool does not
// cover. A host that no gateway can reach is ejected for a while and then retried, with exponential
// backoff.
import { Backoff } from "#agent/base/backoff.ts";
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";

export const PAUSE_MS = 5_000;
export const PAUSE_MS_MAX = 60_000;

export interface CrossNetworkHostsDeps {
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  onHealth(host: string, health: "up" | "silent"): void;
}

interface Ejection {
  readonly backoff: Backoff;
  /** When the host is retried. */
  readonly untilMs: number;
  readonly timer: Timer;
}

export class CrossNetworkHosts {
  readonly #deps: CrossNetworkHostsDeps;
  readonly #ejected = new Map<string, Ejection>();

  constructor(deps: CrossNetworkHostsDeps) {
    this.#deps = deps;
  }

  markUnreachable(host: string): void {
    const { clock, timers, onHealth } = this.#deps;
    const nowMs = clock.nowMs();
    const before = this.#ejected.get(host);
    if (before !== undefined && nowMs < before.untilMs) return; // another thread already reported it
    const backoff = before?.backoff ?? new Backoff({ baseMs: PAUSE_MS, maxMs: PAUSE_MS_MAX });
    const pauseMs = backoff.nextMs();
    before?.timer.cancel();
    const timer = timers.after(pauseMs, () => {
      onHealth(host, "up");
      this.#forgetLater(host, pauseMs);
    });
    this.#ejected.set(host, { backoff, untilMs: nowMs + pauseMs, timer });
    onHealth(host, "silent");
  }

  /** Resets the backoff if the host does not fail again within `pauseMs`. */
  #forgetLater(host: string, pauseMs: number): void {
    const known = this.#ejected.get(host);
    if (known === undefined) return;
    const timer = this.#deps.timers.after(pauseMs, () => this.#ejected.delete(host));
    this.#ejected.set(host, { ...known, timer });
  }

  stop(): void {
    for (const { timer } of this.#ejected.values()) timer.cancel();
    this.#ejected.clear();
  }
}
