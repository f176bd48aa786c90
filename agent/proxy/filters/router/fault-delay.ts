// Pauses a request for an injected fault delay before its local reply is sent.
import type { Pause } from "#agent/proxy/http/pause.ts";
import type { LocalReply } from "#agent/proxy/http/request/traffic-plan.ts";

export class DelayedReply implements Pause {
  readonly is = "paused";
  readonly withinMs: number;
  readonly reply: LocalReply;
  readonly namespace: string | undefined;

  /** `route` is the route's name, which starts with `NAMESPACE/`. */
  constructor(withinMs: number, reply: LocalReply, route: string) {
    this.namespace = route.split("/", 1)[0];
    this.withinMs = withinMs;
    this.reply = reply;
  }

  /** Only the timeout ends this pause. */
  start(): void {}
  cancel(): void {}
}
