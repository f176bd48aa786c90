// Reads the call records of all data threads, and stores those of the threads that have ended.

import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { agedRecord, mergeRecords } from "#agent/observe/calls/merge-records.ts";
import { type QueriedThread, queryThread } from "./thread-queries.ts";

interface RecordsDeps {
  readonly clock: Pick<Clock, "nowMs">;
  threads(): readonly QueriedThread[];
}

export class ThreadRecords {
  readonly #deps: RecordsDeps;
  #ended: { readonly record: CallRecord; readonly atMs: number } | undefined;
  #reading: Promise<Result<CallRecord, string>> | undefined;

  constructor(deps: RecordsDeps) {
    this.#deps = deps;
  }

  /** Concurrent reads share one result. Fails if a thread does not reply, because calls would be missing. */
  read(): Promise<Result<CallRecord, string>> {
    this.#reading ??= this.#query().finally(() => {
      this.#reading = undefined;
    });
    return this.#reading;
  }

  /** The last record of a thread replaces its reply to a pending read. */
  onDrained(thread: QueriedThread, record: CallRecord): void {
    this.#ended = { record: this.#withEnded([record]), atMs: this.#deps.clock.nowMs() };
    thread.queries.cancel(["calls"]);
  }

  async #query(): Promise<Result<CallRecord, string>> {
    const threads = this.#deps.threads().filter(({ isDrained }) => !isDrained);
    const replies = await Promise.all(threads.map((thread) => queryThread(thread, "calls")));
    const records = replies.filter((_, i) => !threads[i]?.isDrained);
    if (records.every((record) => record !== undefined)) return ok(this.#withEnded(records));
    return err("its data threads did not respond");
  }

  #withEnded(records: readonly CallRecord[]): CallRecord {
    const ended = this.#ended;
    const earlier = ended ? [agedRecord(ended.record, this.#deps.clock.nowMs() - ended.atMs)] : [];
    return mergeRecords([...records, ...earlier]);
  }
}
