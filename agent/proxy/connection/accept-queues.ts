// Detects a local app that accepts no more connections. A server with one worker per connection does
// that while idle pooled connections occupy its workers, although their clients have left.
import { type OriginalDestination, UNIX } from "#agent/base/net/net.ts";
import type { DataPlaneDeps } from "./deps.ts";

export const ACCEPT_QUEUE_POLL = { afterMs: 200, slackMs: 100 };
const LISTENERS_MAX = 1_024;

interface Sample {
  readonly atMs: number;
  readonly isWaiting: boolean;
  readonly isStalled: boolean;
}

export class AcceptQueues {
  readonly #deps: Pick<DataPlaneDeps, "hasUnaccepted">;
  /** By listener. The pools of all client hosts share one query. */
  readonly #samples = new Map<string, Sample>();

  constructor(deps: Pick<DataPlaneDeps, "hasUnaccepted">) {
    this.#deps = deps;
  }

  /** True if connections waited in the listener's accept queue at two polls in a row. */
  isStalled(listener: OriginalDestination, nowMs: number): boolean {
    if (listener.address.startsWith(UNIX)) return false;
    const key = `${listener.address} ${listener.port}`;
    const last = this.#samples.get(key);
    if (last !== undefined && nowMs - last.atMs < ACCEPT_QUEUE_POLL.afterMs / 2)
      return last.isStalled;
    if (this.#samples.size >= LISTENERS_MAX) this.#samples.clear();
    const isWaiting = this.#deps.hasUnaccepted(listener);
    const isStalled = isWaiting && last?.isWaiting === true;
    this.#samples.set(key, { atMs: nowMs, isWaiting, isStalled });
    return isStalled;
  }
}
