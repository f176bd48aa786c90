// State shared by a thread's HTTP connections: a RequestContext plus a pool of Exchange objects.

import type { ClientChange } from "#agent/proxy/connection/open-connections.ts";
import { type Downstream, Exchange } from "./exchange.ts";
import { RequestContext } from "./request-context.ts";

/**
 * Maximum pooled exchanges. With more concurrent requests, the extra ones are allocated and
 * discarded.
 */
const FREE_EXCHANGES_MAX = 1024;
/** An idle thread keeps enough for its health checks. */
const IDLE_EXCHANGES_MAX = 8;

export class HttpContext extends RequestContext {
  /** By connection, because one more field would enlarge each by 48 bytes. Created at its first use. */
  changedClients: WeakMap<object, ClientChange> | undefined;
  /** The free exchanges. */
  readonly #exchanges: Exchange[] = [];

  /** Returns an exchange for one request. Return it with giveBack(). */
  borrowExchange(connection: Downstream): Exchange {
    const exchange = this.#exchanges.pop() ?? new Exchange(this);
    exchange.serve(connection);
    exchange.group = this.deps.scheduler.current;
    return exchange;
  }

  giveBack(exchange: Exchange): void {
    exchange.leave();
    if (exchange.state === "over" && this.#exchanges.length < FREE_EXCHANGES_MAX) {
      this.#exchanges.push(exchange);
    } else exchange.discard();
  }

  /** Shrinks the pools of a thread that is idle. An exchange may hold the log's copies of two heads. */
  releaseMemory(): void {
    for (const exchange of this.#exchanges.splice(IDLE_EXCHANGES_MAX)) exchange.discard();
    this.buffers.releaseMemory();
  }
}
