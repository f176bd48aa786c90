// An answer of the agent's own to a request that a fault delays: the request waits for it.
import type { Pause } from "../http/paused-request.ts";
import type { LocalReply } from "../http/request/traffic-plan.ts";

export class DelayedReply implements Pause {
  readonly is = "held";
  readonly withinMs: number;
  readonly reply: LocalReply;

  constructor(withinMs: number, reply: LocalReply) {
    this.withinMs = withinMs;
    this.reply = reply;
  }

  /** Time alone ends the wait. */
  start(): void {}
  cancel(): void {}
}
