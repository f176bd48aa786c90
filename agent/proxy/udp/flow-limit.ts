// Applies the RateLimits of the destination workload, or of a gateway's workload, to one UDP flow.
import type { Caller } from "#agent/policy/request-view.ts";
import { deniedAt, type Inbound } from "#agent/proxy/context/arrival.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { datagramLimiter, type RateLimiter } from "#agent/proxy/filters/rate-limit.ts";

export class FlowLimit {
  /** The decision id of the first datagram that was rate limited. */
  decision: string | undefined;
  readonly #proxy: ProxyContext;
  readonly #caller: Caller;
  #inbound: Inbound;
  #limiter: RateLimiter | undefined;

  constructor(proxy: ProxyContext, inbound: Inbound, caller: Caller) {
    this.#proxy = proxy;
    this.#caller = caller;
    this.#inbound = inbound;
    this.#limiter = datagramLimiter(proxy, inbound);
  }

  /** Applies a new snapshot. */
  update(inbound: Inbound): void {
    this.#inbound = inbound;
    this.#limiter = datagramLimiter(this.#proxy, inbound);
  }

  /**
   * True if the datagram must be dropped. Only the first drop records a decision, so a flow that
   * stays too fast costs nothing more.
   */
  refuses(nowMs: number): boolean {
    const limiter = this.#limiter;
    if (limiter === undefined) return false;
    if (!limiter.refusesDatagram(this.#caller, this.#inbound.reached, nowMs)) return false;
    this.decision ??= this.#proxy.deps.decisions.record({
      ...deniedAt(this.#inbound),
      cause: "rate_limit",
      by: limiter.refusedBy,
      caller: this.#caller,
      request: undefined,
    });
    return true;
  }
}
