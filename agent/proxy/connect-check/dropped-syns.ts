// Decides when a connect() has failed. A dropped SYN is no failure yet, because the client's kernel
// retransmits it.
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import type { ConnectResult, PendingConnect } from "#agent/contracts/mesh/pending-connect.ts";

/** Covers the retransmissions after 1, 3 and 7 s. A longer wait would hide an outage. */
const WAIT_MS = 8_000;
/** Further dropped SYNs count as failures at once. */
const WAITING_MAX = 8_192;

interface DroppedSynsDeps {
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Pick<Timers, "after">;
  onFailure(call: PendingConnect, result: Exclude<ConnectResult, "up">): void;
}

export class DroppedSyns {
  readonly #deps: DroppedSynsDeps;
  readonly #waiting = new Map<string, Timer>();

  constructor(deps: DroppedSynsDeps) {
    this.#deps = deps;
  }

  /** Call it with the result of each SYN, and the time of its arrival. */
  onResult(call: PendingConnect, result: ConnectResult, arrivedMs: number): void {
    if (result === "up" && this.#waiting.size === 0) return;
    const key = `${call.from.address} ${call.from.port} ${call.to.address} ${call.to.port}`;
    if (result === "silent" && this.#waiting.has(key)) return;
    const { clock, timers, onFailure } = this.#deps;
    const settle = (): void => {
      this.#waiting.delete(key);
      if (result !== "up") onFailure(call, result);
    };
    this.#waiting.get(key)?.cancel();
    if (result !== "silent" || this.#waiting.size >= WAITING_MAX) settle();
    else
      this.#waiting.set(
        key,
        timers.after(Math.max(0, arrivedMs + WAIT_MS - clock.nowMs()), settle),
      );
  }

  /** The next process receives the retransmissions. */
  close(): void {
    for (const timer of this.#waiting.values()) timer.cancel();
    this.#waiting.clear();
  }
}
