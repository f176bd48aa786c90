// Batches joins, so that a burst costs one commit and one config version for many hosts
// (docs/design/config-server.md). A single join is committed at once. Each join gets its own
// verdict.

import type { Clock, Timers } from "#agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { JoinVerdict, TokenUse } from "#registry/store/store.ts";

/**
 * The pause after a batch of several joins is this multiple of its duration, so that other changes
 * can run.
 */
const PAUSE_PER_WORK = 3;
const PAUSE_MIN_MS = 100;
const PAUSE_MAX_MS = 500;
/** Each version is pushed to all agents after the commit. Without this pause the pushes would leave no time for the next hosts' handshakes. */
const PAUSE_MS_PER_SESSION = 0.8;
const SESSIONS_PAUSE_MAX_MS = 800;
/** Allowance of single joins that are not followed by a pause. */
const UNPAUSED: Budget = { burst: 8, refillMs: 250 };
/** Bounds the time for which one transaction blocks the server. */
const BATCH_MAX = 256;

export interface JoinBatchesDeps {
  /** Stores and publishes the joins. Returns a verdict for each. */
  commit(uses: readonly TokenUse[]): Promise<readonly JoinVerdict[]>;
  /** The number of connected agents. Absent: 0. */
  sessionCount?(): number;
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
}

interface Waiting {
  readonly use: TokenUse;
  readonly creator: string;
  readonly verdict: PromiseWithResolvers<JoinVerdict>;
}

export class JoinBatches {
  readonly #deps: JoinBatchesDeps;
  /** Bounded by the listener's connection limit. */
  readonly #waiting: Waiting[] = [];
  readonly #unpaused: KeyedRateLimiter;
  #isBusy = false;

  constructor(deps: JoinBatchesDeps) {
    this.#deps = deps;
    this.#unpaused = new KeyedRateLimiter(UNPAUSED, deps.clock);
  }

  /**
   * Queues a join. `creator` is the token's creator; each commit has only one, because a version
   * has one audit author. Rejects if the store is unavailable.
   */
  add(use: TokenUse, creator: string): Promise<JoinVerdict> {
    const verdict = Promise.withResolvers<JoinVerdict>();
    this.#waiting.push({ use, creator, verdict });
    if (!this.#isBusy) void this.#commitWaiting();
    return verdict.promise;
  }

  async #commitWaiting(): Promise<void> {
    const { clock, timers } = this.#deps;
    const batch = this.#waiting.splice(0, BATCH_MAX);
    this.#isBusy = batch.length > 0;
    if (!this.#isBusy) return;
    const startMs = clock.nowMs();
    for (const creator of new Set(batch.map((one) => one.creator)))
      await this.#commit(batch.filter((one) => one.creator === creator));
    if (batch.length === 1 && this.#unpaused.take("") === 0) return this.#commitWaiting();
    // The pause after a single join is short. It lets the joins that arrived meanwhile form a
    // batch.
    const [minMs, maxMs] = batch.length === 1 ? [0, PAUSE_MIN_MS] : [PAUSE_MIN_MS, PAUSE_MAX_MS];
    const pauseMs = Math.min(maxMs, Math.max(minMs, (clock.nowMs() - startMs) * PAUSE_PER_WORK));
    const pushMs = (this.#deps.sessionCount?.() ?? 0) * PAUSE_MS_PER_SESSION;
    timers.after(
      Math.max(pauseMs, Math.min(SESSIONS_PAUSE_MAX_MS, pushMs)),
      () => void this.#commitWaiting(),
    );
  }

  async #commit(batch: readonly Waiting[]): Promise<void> {
    try {
      const verdicts = await this.#deps.commit(batch.map(({ use }) => use));
      for (const [i, one] of batch.entries()) one.verdict.resolve(verdicts[i] as JoinVerdict);
    } catch (cause) {
      for (const { verdict } of batch) verdict.reject(cause);
    }
  }
}
