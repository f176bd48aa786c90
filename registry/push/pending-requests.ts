// Tracks the pending requests of one kind to one agent, and matches replies to them. A late or
// unsolicited reply is dropped.
import type { DecisionResponse } from "#agent/api/messages/decision.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";

/** The agent itself waits one second for its threads. */
const REPLY_TIMEOUT_MS = 3_000;
/** Limit on concurrent requests to one agent. */
const REQUESTS_MAX = 16;
/**
 * Limit on the outstanding replies that are counted. An agent that was hung sends them all at once.
 */
const OWED_MAX = 256;

/** The error states why there is no result, with a hint. */
export type DecisionFound = Result<DecisionResponse, string>;

interface Reply<T> {
  readonly requestId: number;
  readonly result?: T | undefined;
  readonly error?: string | undefined;
}

export class PendingRequests<T> {
  readonly #timers: Timers;
  readonly #open = new Map<
    number,
    { readonly timer: Timer; settle(found: Result<T, string>): void }
  >();
  #lastRequestId = 0;
  #owed = 0;
  /** The number of solicited replies, including late ones. */
  replyCount = 0;

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /**
   * Sends a request through `send`, with a new request id. Resolves with the reply, or with an
   * error on timeout or overload.
   */
  request(send: (requestId: number) => void): Promise<Result<T, string>> {
    if (this.#open.size >= REQUESTS_MAX)
      return Promise.resolve(err("its agent has too many pending requests: try again"));
    const requestId = ++this.#lastRequestId;
    this.#owed = Math.min(this.#owed + 1, OWED_MAX);
    return new Promise((settle) => {
      const timer = this.#timers.after(REPLY_TIMEOUT_MS, () =>
        this.#settle(requestId, err("its agent did not answer in time: try again")),
      );
      this.#open.set(requestId, { timer, settle });
      send(requestId);
    });
  }

  onReply({ requestId, result, error }: Reply<T>): void {
    if (this.#owed > 0) {
      this.#owed--;
      this.replyCount++;
    }
    const why = `its agent says: ${error ?? "nothing"}`;
    this.#settle(requestId, result === undefined ? err(why) : ok(result));
  }

  /** Fails all pending requests when the session ends. */
  end(): void {
    for (const requestId of [...this.#open.keys()])
      this.#settle(requestId, err("its agent disconnected meanwhile: try again"));
  }

  #settle(requestId: number, found: Result<T, string>): void {
    const open = this.#open.get(requestId);
    if (open === undefined) return;
    this.#open.delete(requestId);
    open.timer.cancel();
    open.settle(found);
  }
}
