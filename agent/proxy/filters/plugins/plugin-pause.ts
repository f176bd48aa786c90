// Pauses a request while a plug-in holds its head: for the rest of the body, or for its own work.
import { limitOf } from "#agent/policy/plugins.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import { FAILURES, type Failure } from "#agent/proxy/upstream/failure.ts";
import type { PluginExchange } from "./plugin-exchange.ts";

/** The connection keeps the body as it was received, with its chunk framing. */
const FRAMING_FACTOR = 4;

type Need = "body" | "plugin";

/** Undefined if the request can leave its current phase. */
export function needOf({ pipeline, decoder }: PluginExchange): Need | undefined {
  const holder = pipeline.requestHolder;
  if (holder === undefined || pipeline.interruption !== undefined) return undefined;
  const hasMore = decoder !== undefined && !decoder.isDone;
  return hasMore && holder.request.action === "buffer" ? "body" : "plugin";
}

export class PluginPause implements Pause {
  readonly is = "paused";
  readonly withinMs: number;
  readonly takeBody?: NonNullable<Pause["takeBody"]>;
  /** Why the request must fail when it resumes. A pause that times out keeps the first value. */
  failure: Failure | undefined;
  readonly #exchange: PluginExchange;
  readonly #need: Need;
  #isOver = false;

  constructor(exchange: PluginExchange, need: Need) {
    this.#exchange = exchange;
    this.#need = need;
    this.withinMs = limitOf(exchange.pipeline.requestHolder?.config, "waitTimeoutMs");
    if (need !== "body") return;
    this.failure = FAILURES.body_timeout;
    exchange.rewind();
    this.takeBody = (bytes, start, end, hasRoom) => {
      exchange.onRequestBody(bytes, start, end);
      return this.#advance(hasRoom);
    };
  }

  /** Returns true if the pause is over. */
  #advance(hasRoom: boolean): boolean {
    const exchange = this.#exchange;
    const { isMalformed = false, bytesSeen = 0 } = exchange.decoder ?? {};
    const hasMemory = exchange.advance() && hasRoom;
    if (isMalformed || needOf(exchange) !== this.#need) this.failure = undefined;
    else if (!hasMemory) this.failure = FAILURES.too_many_paused;
    else if (
      bytesSeen >
      FRAMING_FACTOR * limitOf(exchange.pipeline.requestHolder?.config, "bufferedBodyBytes")
    )
      this.failure = FAILURES.plugin_request_too_large;
    else return false;
    this.#isOver = true;
    return true;
  }

  start(resume: () => void): void {
    this.#exchange.onProgress = () => {
      if (this.#isOver || this.#advance(true)) resume();
    };
    if (this.#isOver) this.#exchange.wake();
  }

  cancel(): void {
    this.#exchange.onProgress = undefined;
  }
}
