// Looks up a decision in all data threads, because its id does not identify the thread.
import type { Timers } from "#agent/base/clock.ts";
import type { Decision } from "#agent/observe/logs/denial-log.ts";

/** A thread that does not reply within this time is assumed to be dying. */
const REPLY_TIMEOUT_MS = 1_000;
/** Maximum concurrent lookups. Further ones return undefined. */
const LOOKUPS_MAX = 64;

interface PendingLookup {
  waitsFor: number;
  finish(found: Decision | undefined): void;
}

interface LookupTarget {
  send(message: {
    readonly type: "decision";
    readonly requestId: number;
    readonly id: string;
  }): void;
}

export class DecisionSearch {
  readonly #timers: Timers;
  readonly #pending = new Map<number, PendingLookup>();
  #requestId = 0;

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  find(threads: readonly LookupTarget[], id: string): Promise<Decision | undefined> {
    if (threads.length === 0 || this.#pending.size >= LOOKUPS_MAX)
      return Promise.resolve(undefined);
    const requestId = ++this.#requestId;
    return new Promise((resolve) => {
      const timer = this.#timers.after(REPLY_TIMEOUT_MS, () => finish(undefined));
      const finish = (found: Decision | undefined): void => {
        timer.cancel();
        this.#pending.delete(requestId);
        resolve(found);
      };
      this.#pending.set(requestId, { waitsFor: threads.length, finish });
      for (const thread of threads) thread.send({ type: "decision", requestId, id });
    });
  }

  onReply(requestId: number, found: Decision | undefined): void {
    const pending = this.#pending.get(requestId);
    if (pending === undefined) return;
    pending.waitsFor--;
    if (found !== undefined || pending.waitsFor === 0) pending.finish(found);
  }
}
