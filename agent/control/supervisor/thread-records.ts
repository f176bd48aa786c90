// Holds the agent's record of distinct calls, and collects the data threads' calls into it.

import type { CallRecord } from "#agent/api/messages/call-record.ts";
import { CALL_STORE_INTERVAL_MS } from "#agent/api/telemetry/recorded-calls.ts";
import type { Clock } from "#agent/base/clock.ts";
import { agedRecord, mergeRecords } from "#agent/observe/calls/merge-records.ts";
import { type QueriedThread, queryThread } from "./thread-queries.ts";

interface RecordsDeps {
  readonly clock: Pick<Clock, "nowMs">;
  threads(): readonly QueriedThread[];
}

export interface Collected {
  readonly record: CallRecord;
  /** False if a thread did not reply, so that its recent calls are missing. */
  readonly isComplete: boolean;
}

/** CallRecord.dropped returns to 0 once the record has dropped no call for this long. */
const DROPPED_RETENTION_MS = 24 * CALL_STORE_INTERVAL_MS;

export class ThreadRecords {
  readonly #deps: RecordsDeps;
  #held: { readonly record: CallRecord; readonly atMs: number } | undefined;
  #droppedMs = 0;

  constructor(deps: RecordsDeps) {
    this.#deps = deps;
  }

  /** Never rejects. See ThreadQueries.calls() for the options. */
  async collect(options: { readonly withOpen: boolean }): Promise<Collected> {
    const threads = this.#deps.threads().filter(({ isDrained }) => !isDrained);
    const replies = await Promise.all(threads.map((one) => queryThread(one, "calls", options)));
    return {
      record: this.add(...replies.filter((reply) => reply !== undefined)),
      isComplete: replies.every((reply, i) => reply !== undefined || threads[i]?.isDrained),
    };
  }

  /** The last record of a thread replaces its reply to a pending query. */
  onDrained(thread: QueriedThread, record: CallRecord): void {
    this.add(record);
    thread.queries.cancel(["calls"]);
  }

  /** Returns the whole record. Only the calls of `records` have a rate in it. */
  add(...records: readonly CallRecord[]): CallRecord {
    const nowMs = this.#deps.clock.nowMs();
    const earlier = this.take();
    let record = mergeRecords([...(earlier ? [earlier] : []), ...records]);
    if (record.dropped > (earlier?.dropped ?? 0)) this.#droppedMs = nowMs;
    if (nowMs - this.#droppedMs > DROPPED_RETENTION_MS) record = { ...record, dropped: 0 };
    this.#held = { record, atMs: nowMs };
    return record;
  }

  /** Removes and returns the collected calls. */
  take(): CallRecord | undefined {
    const held = this.#held;
    this.#held = undefined;
    return held && agedRecord(held.record, this.#deps.clock.nowMs() - held.atMs);
  }
}
