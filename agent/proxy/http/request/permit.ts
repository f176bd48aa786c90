// A request's place among those that its app works on at once, where these are counted (agent/proxy/filters/concurrency-limit.ts). Part of an Exchange, and reused with it.
//
//   none -> taken -> none           a request that is slow to come: taken -> given back -> taken
import type { Share } from "../../../resilience/fair-shares.ts";

const NEVER = Number.POSITIVE_INFINITY;
/** How long a client may take to send the rest of its request before others get the place. */
const UPLOAD_GRACE_MS = 1_000;

export class Permit {
  /** The caller's, until the answer begins. */
  #share: Share | undefined;
  #isTaken = false;
  #sinceMs = 0;
  /** A few clients that never end their requests would have all places. */
  dueMs = NEVER;

  take(share: Share, isWhole: boolean, nowMs: number): void {
    this.#share = share;
    this.#claim(share, nowMs);
    if (!isWhole) this.dueMs = nowMs + UPLOAD_GRACE_MS;
  }

  #claim(share: Share, nowMs: number): void {
    this.#sinceMs = nowMs;
    if (!this.#isTaken) share.claim();
    this.#isTaken = true;
  }

  /** The whole request has come: from here on the time is the app's. */
  onRequestComplete(nowMs: number): void {
    this.dueMs = NEVER;
    if (this.#share !== undefined) this.#claim(this.#share, nowMs);
  }

  /** It is slow to come. Others may be let in by this, later. */
  giveBack(): void {
    this.dueMs = NEVER;
    this.#release(false);
  }

  #release(hasResponse: boolean): void {
    if (this.#isTaken) this.#share?.release(this.#sinceMs, hasResponse);
    this.#isTaken = false;
  }

  onResponse(): void {
    this.#release(true);
    this.leave();
  }

  /** There is no answer, or it has begun. */
  leave(): void {
    this.giveBack();
    this.#share = undefined;
  }
}
