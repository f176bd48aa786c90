// Watches Consul with blocking queries. As its documentation requires, the index resets to 0 after
// a failure and when it goes backwards. A query with an index beyond the server's would miss
// changes for its whole wait. See https://developer.hashicorp.com/consul/api-docs/features/blocking
import { Backoff } from "#agent/base/backoff.ts";
import type { Random } from "#agent/base/clock.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { Blocking, Indexed } from "./client.ts";

/** The maximum is also the delay before a recovered Consul is noticed. */
const RETRY = { baseMs: 200, maxMs: 2_000 };
/** Polling interval when a response has no index to block on. */
const UNINDEXED_INTERVAL_MS = 1_000;

export interface WatchDeps extends RuntimeDeps {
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
  const { clock, random } = deps;
  const backoff = new Backoff(RETRY, random);
  let cancel = new AbortController();
  let lastIndex = 0;
  // A snapshot restore ends a blocking query with the earlier value and an unchanged index. So a
  // query without a change is followed by one that does not block.
  let isRecheckDue = false;
  /** Resolves with the delay before the next query. */
  const query = async (): Promise<number> => {
    const [startedMs, index] = [clock.nowMs(), isRecheckDue ? 0 : lastIndex];
    cancel = new AbortController();
    const { value, index: next = 0 } = await watched.read({ index, signal: cancel.signal });
    if (task.isStopped) return 0;
    isRecheckDue = index > 0 && next === index;
    if (next !== lastIndex || next === 0) await watched.onValue(value);
    lastIndex = next < lastIndex ? 0 : next;
    backoff.reset();
    const intervalMs = next === 0 ? UNINDEXED_INTERVAL_MS : watched.intervalMinMs;
    return Math.max(0, startedMs + intervalMs - clock.nowMs());
  };
  const fail = (cause: unknown): number => {
    lastIndex = 0;
    if (!task.isStopped)
      watched.onFailure(cause instanceof Error ? cause : new Error(String(cause)));
    return backoff.nextMs();
  };
  const task: PeriodicTask = new PeriodicTask({}, deps, async () =>
    task.schedule(await query().catch(fail)),
  );
  void task.request();
  return () => {
    task.stop();
    cancel.abort();
  };
}
