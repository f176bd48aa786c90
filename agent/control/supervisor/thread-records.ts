// Reads the call records of all data threads, and stores those of the threads that have ended.
import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { Clock, Timers } from "#agent/base/clock.ts";
import { agedRecord, mergeRecords } from "#agent/observe/calls/merge-records.ts";
import type { ThreadHandle } from "./thread-messages.ts";

/** Shorter than the server's timeout of 3 s. */
const REPLY_TIMEOUT_MS = 2_000;

type Thread = Pick<ThreadHandle, "send">;

export class ThreadRecords {
  readonly #deps: { readonly clock: Pick<Clock, "nowMs">; readonly timers: Timers };
  #ended: { readonly record: CallRecord; readonly atMs: number } | undefined;
  #reading: Promise<CallRecord | undefined> | undefined;
  #onReply: ((thread: Thread, record?: CallRecord) => void) | undefined;

  constructor(deps: { readonly clock: Pick<Clock, "nowMs">; readonly timers: Timers }) {
    this.#deps = deps;
  }

  /** Concurrent reads share one result. Undefined: a thread did not reply, so calls would be missing. */
  read(threads: readonly Thread[]): Promise<CallRecord | undefined> {
    this.#reading ??= this.#query(threads).finally(() => {
      this.#reading = undefined;
      this.#onReply = undefined;
    });
    return this.#reading;
  }

  /** `isLast`: the thread has drained. */
  onRecord(thread: Thread, record: CallRecord, isLast: boolean): void {
    if (isLast) this.#ended = { record: this.#withEnded([record]), atMs: this.#deps.clock.nowMs() };
    this.#onReply?.(thread, isLast ? undefined : record);
  }

  #query(threads: readonly Thread[]): Promise<CallRecord | undefined> {
    const replies = new Map<Thread, CallRecord | undefined>();
    return new Promise((resolve) => {
      const timer = this.#deps.timers.after(REPLY_TIMEOUT_MS, () => resolve(undefined));
      this.#onReply = (thread, record) => {
        replies.set(thread, record);
        if (!threads.every((one) => replies.has(one))) return;
        timer.cancel();
        resolve(this.#withEnded([...replies.values()].flatMap((one) => one ?? [])));
      };
      for (const thread of threads) thread.send({ type: "calls" });
    });
  }

  #withEnded(records: readonly CallRecord[]): CallRecord {
    const ended = this.#ended;
    const earlier = ended ? [agedRecord(ended.record, this.#deps.clock.nowMs() - ended.atMs)] : [];
    return mergeRecords([...records, ...earlier]);
  }
}
