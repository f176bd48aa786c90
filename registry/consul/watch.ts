// Watches Consul with blocking queries. As its documentation requires, the index resets to 0 after
// a failure and when it goes backwards. A query with an index beyond the server's would miss
// changes for its whole wait. See https://developer.hashicorp.com/consul/api-docs/features/blocking
import { Backoff } from "#agent/base/backoff.ts";
import type { Clock, Random, Timer, Timers } from "#agent/base/clock.ts";
import type { Blocking, Indexed } from "./client.ts";

const RETRY_BASE_MS = 200;
/** Maximum backoff, and so the delay before a recovered Consul is noticed. */
const RETRY_MAX_MS = 2_000;
/** Polling interval when a response has no index to block on. */
const UNINDEXED_INTERVAL_MS = 1_000;

export interface WatchDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
}

export interface Watched<T> {
  read(blocking: Blocking): Promise<Indexed<T>>;
  /**
   * Called when the index has changed. The next query waits for it, and a rejection counts as a
   * failed query.
   */
  onValue(value: T): Promise<void> | void;
  /** Called for each failed query. The watch continues. */
  onFailure(cause: Error): void;
  /**
   * Minimum interval between the starts of two queries, which bounds the load from constantly
   * changing data.
   */
  readonly intervalMinMs: number;
}

/** Starts a watch, which runs until the returned function is called. */
export function watch<T>(watched: Watched<T>, deps: WatchDeps): () => void {
  const one = new Watch(watched, deps);
  void one.poll();
  return () => one.stop();
}

class Watch<T> {
  readonly #watched: Watched<T>;
  readonly #deps: WatchDeps;
  readonly #backoff: Backoff;
  #index = 0;
  /**
   * A snapshot restore ends a blocking query with the earlier value and an unchanged index. So a
   * query without a change is followed by one that does not block.
   */
  #isRecheckDue = false;
  #isStopped = false;
  #cancel = new AbortController();
  #timer: Timer | undefined;

  constructor(watched: Watched<T>, deps: WatchDeps) {
    this.#watched = watched;
    this.#deps = deps;
    this.#backoff = new Backoff({ baseMs: RETRY_BASE_MS, maxMs: RETRY_MAX_MS }, deps.random);
  }

  async poll(): Promise<void> {
    const waitMs = await this.#once().catch((cause: unknown) => {
      this.#index = 0;
      if (!this.#isStopped)
        this.#watched.onFailure(cause instanceof Error ? cause : new Error(String(cause)));
      return this.#backoff.nextMs();
    });
    if (this.#isStopped) return;
    this.#timer = this.#deps.timers.after(Math.max(0, waitMs), () => void this.poll());
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#cancel.abort();
  }

  /** Runs one query and resolves with the delay before the next. */
  async #once(): Promise<number> {
    const { clock } = this.#deps;
    const startedMs = clock.nowMs();
    this.#cancel = new AbortController();
    const index = this.#isRecheckDue ? 0 : this.#index;
    const response = await this.#watched.read({ index, signal: this.#cancel.signal });
    if (this.#isStopped) return 0;
    const next = response.index ?? 0;
    this.#isRecheckDue = index > 0 && next === index;
    if (next !== this.#index || next === 0) await this.#watched.onValue(response.value);
    this.#index = next < this.#index ? 0 : next;
    this.#backoff.reset();
    const intervalMs = next === 0 ? UNINDEXED_INTERVAL_MS : this.#watched.intervalMinMs;
    return startedMs + intervalMs - clock.nowMs();
  }
}
