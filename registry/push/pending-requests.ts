// The open questions of one kind to one agent. A late answer, or an answer to no question, is dropped.
import type { DecisionAnswer } from "../../agent/api/session/decisions.ts";
import type { Timer, Timers } from "../../agent/base/clock.ts";
import { err, ok, type Result } from "../../agent/base/result.ts";

/** The agent itself gives its threads a second. */
const ANSWER_WITHIN_MS = 3_000;
/** Questions to one agent at once. */
const QUESTIONS_MAX = 16;
/** Answers that an agent may owe. An agent that was frozen sends them all at once. */
const OWED_MAX = 256;

/** The error says why there is no answer, and what to do. */
export type DecisionFound = Result<DecisionAnswer, string>;

interface Reply<T> {
  readonly turn: number;
  readonly answer?: T | undefined;
  readonly error?: string | undefined;
}

export class AgentQuestions<T> {
  readonly #timers: Timers;
  readonly #open = new Map<
    number,
    { readonly timer: Timer; settle(found: Result<T, string>): void }
  >();
  #turn = 0;
  #owed = 0;
  /** Answers that were asked for, also late ones. */
  answered = 0;

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /** `send` sends the question, numbered `turn`. */
  ask(send: (turn: number) => void): Promise<Result<T, string>> {
    if (this.#open.size >= QUESTIONS_MAX)
      return Promise.resolve(err("its agent is being asked too much at once: ask again"));
    const turn = ++this.#turn;
    this.#owed = Math.min(this.#owed + 1, OWED_MAX);
    return new Promise((settle) => {
      const timer = this.#timers.after(ANSWER_WITHIN_MS, () =>
        this.#settle(turn, err("its agent did not answer in time: ask again")),
      );
      this.#open.set(turn, { timer, settle });
      send(turn);
    });
  }

  heard({ turn, answer, error }: Reply<T>): void {
    if (this.#owed > 0) {
      this.#owed--;
      this.answered++;
    }
    const why = `its agent says: ${error ?? "nothing"}`;
    this.#settle(turn, answer === undefined ? err(why) : ok(answer));
  }

  /** The session is over. */
  end(): void {
    for (const turn of [...this.#open.keys()])
      this.#settle(turn, err("its agent's session ended meanwhile: ask again"));
  }

  #settle(turn: number, found: Result<T, string>): void {
    const open = this.#open.get(turn);
    if (open === undefined) return;
    this.#open.delete(turn);
    open.timer.cancel();
    open.settle(found);
  }
}
