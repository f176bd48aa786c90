// The open questions of one kind to one agent. A late answer, or an answer to no question, is dropped.
import type { DecisionResponse } from "../../agent/api/session/decisions.ts";
import type { Timer, Timers } from "../../agent/base/clock.ts";
import { err, ok, type Result } from "../../agent/base/result.ts";

/** The agent itself gives its threads a second. */
const REPLY_TIMEOUT_MS = 3_000;
/** Questions to one agent at once. */
const REQUESTS_MAX = 16;
/** Answers that an agent may owe. An agent that was frozen sends them all at once. */
const OWED_MAX = 256;

/** The error says why there is no answer, and what to do. */
export type DecisionFound = Result<DecisionResponse, string>;

interface Reply<T> {
  readonly turn: number;
  readonly answer?: T | undefined;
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
  /** Answers that were asked for, also late ones. */
  replyCount = 0;

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /** `send` sends the question, numbered `turn`. */
  request(send: (requestId: number) => void): Promise<Result<T, string>> {
    if (this.#open.size >= REQUESTS_MAX)
      return Promise.resolve(err("its agent is being asked too much at once: ask again"));
    const requestId = ++this.#lastRequestId;
    this.#owed = Math.min(this.#owed + 1, OWED_MAX);
    return new Promise((settle) => {
      const timer = this.#timers.after(REPLY_TIMEOUT_MS, () =>
        this.#settle(requestId, err("its agent did not answer in time: ask again")),
      );
      this.#open.set(requestId, { timer, settle });
      send(requestId);
    });
  }

  onReply({ turn, answer, error }: Reply<T>): void {
    if (this.#owed > 0) {
      this.#owed--;
      this.replyCount++;
    }
    const why = `its agent says: ${error ?? "nothing"}`;
    this.#settle(turn, answer === undefined ? err(why) : ok(answer));
  }

  /** The session is over. */
  end(): void {
    for (const requestId of [...this.#open.keys()])
      this.#settle(requestId, err("its agent's session ended meanwhile: ask again"));
  }

  #settle(requestId: number, found: Result<T, string>): void {
    const open = this.#open.get(requestId);
    if (open === undefined) return;
    this.#open.delete(requestId);
    open.timer.cancel();
    open.settle(found);
  }
}
