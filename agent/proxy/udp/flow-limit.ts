// RateLimits of the called workload, or of a gateway's, applied to one flow.
import type { Caller } from "../../policy/request-view.ts";
import { deniedAt, type Inbound } from "../context/arrival.ts";
import type { Plane } from "../context/proxy-context.ts";
import { limiterOf } from "../filters/admission.ts";
import type { RateLimiter } from "../filters/rate-limit.ts";

export class FlowLimit {
  /** Of the first datagram that a limit had no room for. */
  decision: string | undefined;
  readonly #plane: Plane;
  readonly #caller: Caller;
  #inbound: Inbound;
  #limiter: RateLimiter | undefined;

  constructor(plane: Plane, inbound: Inbound, caller: Caller) {
    this.#plane = plane;
    this.#caller = caller;
    this.#inbound = inbound;
    this.#limiter = limiterOf(plane, inbound);
  }

  /** A new snapshot. */
  follow(inbound: Inbound): void {
    this.#inbound = inbound;
    this.#limiter = limiterOf(this.#plane, inbound);
  }

  /** Has a decision noted for the first one: a flow that goes on too fast costs no more. */
  refuses(nowMs: number): boolean {
    const limiter = this.#limiter;
    if (limiter === undefined) return false;
    if (!limiter.refusesDatagram(this.#caller, this.#inbound.reached, nowMs)) return false;
    this.decision ??= this.#plane.deps.decisions.note({
      ...deniedAt(this.#inbound),
      cause: "rate_limit",
      by: limiter.refusedBy,
      caller: this.#caller,
      request: undefined,
    });
    return true;
  }
}
