// What the HTTP connections of a thread share: beside a RequestContext, the exchanges that they borrow for their requests.
import { type Downstream, Exchange } from "./exchange.ts";
import { RequestContext } from "./request-context.ts";

/** As many requests are under way at once before more exchanges are made and let go. */
const FREE_EXCHANGES_MAX = 1024;

export class HttpContext extends RequestContext {
  /** Not in use. */
  readonly #exchanges: Exchange[] = [];

  /** For one request. */
  borrowExchange(connection: Downstream): Exchange {
    const exchange = this.#exchanges.pop() ?? new Exchange(this);
    exchange.serve(connection);
    return exchange;
  }

  giveBack(exchange: Exchange): void {
    exchange.leave();
    if (exchange.state === "over" && this.#exchanges.length < FREE_EXCHANGES_MAX) {
      this.#exchanges.push(exchange);
    } else exchange.discard();
  }
}
