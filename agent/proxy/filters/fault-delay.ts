// An answer of the agent's own to a request that a fault delays: the request waits for it.
import type { Held } from "../http/paused-request.ts";
import type { LocalAnswer } from "../http/request/traffic-plan.ts";

export class DelayedAnswer implements Held {
  readonly is = "held";
  readonly withinMs: number;
  readonly answer: LocalAnswer;

  constructor(withinMs: number, answer: LocalAnswer) {
    this.withinMs = withinMs;
    this.answer = answer;
  }

  /** Time alone ends the wait. */
  ask(): void {}
  cancel(): void {}
}
