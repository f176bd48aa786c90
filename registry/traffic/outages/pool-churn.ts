// Recognizes a server that rejects a pool's connections inside its own protocol, as at its connection
// limit or with a wrong password. The clients then reconnect after almost every reply. Pure.
import { INITIAL_RESPONSES_MAX, remainder } from "#agent/contracts/health/call-outcome.ts";
import { FIELD } from "#registry/traffic/edge-record.ts";

/** A pool has at least this many responses for each connection. */
const POOLED_RESPONSES_MIN = 20;
/** The new connections must exceed the usual ones by this factor, and by this number in a slot. */
const OPENED_RISE = 3;
/** The weight of a slot in the moving averages. */
const WEIGHT = 0.1;
/** After this many slots, short connections are the usual traffic. */
const CHURN_SLOTS_MAX = 720;

export class PoolChurn {
  /** True if the last slot with traffic looked like that. */
  isChurning = false;
  #slots = 0;
  #usualOpened = 0;
  #usualResponses = 0;

  add(sum: Float64Array): void {
    // A denied connection has not reached the server.
    const opened = remainder(sum[FIELD.opened] ?? 0, sum[FIELD.denied] ?? 0);
    const responses = sum[FIELD.responses] ?? 0;
    if (opened + responses === 0) return;
    const initial = sum[FIELD.initialResponses] ?? 0;
    // Jobs and health checks get their replies, and leave the pool as it is.
    const hasLostReplies = responses - initial < this.#usualResponses / 2 || initial < opened / 2;
    const isSuspect =
      hasLostReplies &&
      this.#usualResponses > POOLED_RESPONSES_MIN * this.#usualOpened &&
      opened > OPENED_RISE * (1 + this.#usualOpened) &&
      responses > 0 &&
      responses <= INITIAL_RESPONSES_MAX * opened;
    this.#slots = isSuspect ? this.#slots + 1 : 0;
    this.isChurning = isSuspect && this.#slots <= CHURN_SLOTS_MAX;
    if (this.isChurning) return;
    this.#usualOpened += WEIGHT * (opened - this.#usualOpened);
    this.#usualResponses += WEIGHT * (responses - this.#usualResponses);
  }
}
