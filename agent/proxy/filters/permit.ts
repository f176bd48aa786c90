// A request's permit under its app's concurrency limit (concurrency-limit.ts).
//
//   none -> taken -> none           a request that arrives slowly: taken -> given back -> taken
import type { RequestWatcher, WatchedRequest } from "#agent/proxy/http/request-watcher.ts";
import type { Share } from "#agent/resilience/fair-shares.ts";

const NEVER = Number.POSITIVE_INFINITY;
/** Time for a client to send the rest of its request before its permit is given back. */
const UPLOAD_GRACE_MS = 1_000;

export class Permit implements RequestWatcher {
  readonly #share: Share;
  /** `idle` before the first attempt, and once the response has started or there will be none. */
  #state: "idle" | "taken" | "given_back" = "idle";
  #sinceMs = 0;
  /**
   * When an incomplete request gives back its permit. Otherwise a few clients that never finish
   * could hold all permits.
   */
  dueMs = NEVER;

  constructor(share: Share) {
    this.#share = share;
  }

  onUpstreamStart(_request: WatchedRequest, isReceived: boolean, nowMs: number): void {
    this.#take(nowMs);
    if (!isReceived) this.dueMs = nowMs + UPLOAD_GRACE_MS;
  }

  /** Latency from here on counts as the app's. */
  onRequestEnd(nowMs: number): void {
    this.dueMs = NEVER;
    if (this.#state !== "idle") this.#take(nowMs);
  }

  onDue(): void {
    this.#release("given_back", false);
  }

  onResponse(): void {
    this.#release("idle", true);
  }

  onEnd(): void {
    this.#release("idle", false);
  }

  #take(nowMs: number): void {
    this.#sinceMs = nowMs;
    if (this.#state !== "taken") this.#share.claim();
    this.#state = "taken";
  }

  /** This may admit other requests, asynchronously. */
  #release(next: "idle" | "given_back", hasResponse: boolean): void {
    const wasTaken = this.#state === "taken";
    this.#state = next;
    this.dueMs = NEVER;
    if (wasTaken) this.#share.release(this.#sinceMs, hasResponse);
  }
}
