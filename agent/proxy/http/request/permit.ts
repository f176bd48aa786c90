// A request's permit under its app's concurrency limit (agent/proxy/filters/concurrency-limit.ts).
// Part of an Exchange, and reused with it.
//
//   none -> taken -> none           a request that arrives slowly: taken -> given back -> taken
import type { Share } from "#agent/resilience/fair-shares.ts";

const NEVER = Number.POSITIVE_INFINITY;
/** Time for a client to send the rest of its request before its permit is given back. */
const UPLOAD_GRACE_MS = 1_000;

export class Permit {
  /** The caller's share, until the response starts. */
  #share: Share | undefined;
  #isTaken = false;
  #sinceMs = 0;
  /**
   * When an incomplete request gives back its permit. Otherwise a few clients that never finish
   * could hold all permits.
   */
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

  /** Called when the request is complete. Latency from here on counts as the app's. */
  onRequestComplete(nowMs: number): void {
    this.dueMs = NEVER;
    if (this.#share !== undefined) this.#claim(this.#share, nowMs);
  }

  /** Gives back the permit of a slow request. This may admit other requests, asynchronously. */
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

  /** Called when the response has started, or when there will be none. */
  leave(): void {
    this.giveBack();
    this.#share = undefined;
  }
}
