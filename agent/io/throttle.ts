// Obeys an HTTP server's rate limit. After a 429, all requests of one client wait together, so the
// server's other clients get their turn. The limited request is then sent again, so a caller with
// many requests slows down instead of starting over (RFC 6585 section 4).

import { retryAfterMs } from "#agent/base/backoff.ts";
import { sleep, type Timers } from "#agent/base/clock.ts";
import type { HttpResponse } from "./http-client.ts";

/** Without Retry-After, as from Consul and Nomad. */
const PAUSE_MS = 1_000;
/** After this much waiting the caller gets the response, so that it can report the limit. */
const WAIT_MS_MAX = 4_000;

/** `close` releases a streamed response. */
type Response = Pick<HttpResponse, "status" | "headers"> & { close?(): void };

export class Throttle {
  readonly #pauseMsMax: number;
  #resumeAtMs = 0;

  /** `pauseMsMax` caps Retry-After. */
  constructor(pauseMsMax: number) {
    this.#pauseMsMax = pauseMsMax;
  }

  /** Settles like the last call of `request`. `signal` ends a pause, and `request` must obey it too. */
  async send<R extends Response>(request: () => Promise<R>, signal?: AbortSignal): Promise<R> {
    for (let waitedMs = 0; ; ) {
      const leftMs = this.#resumeAtMs - performance.now();
      if (leftMs > 0) await sleep(RUNTIME_TIMERS, leftMs, signal);
      const response = await request();
      const askedMs = retryAfterMs(response.headers["retry-after"], Date.now());
      if (response.status !== 429 && !(response.status === 503 && askedMs > 0)) return response;
      const pauseMs = Math.min(Math.max(askedMs, PAUSE_MS), this.#pauseMsMax);
      this.#resumeAtMs = Math.max(this.#resumeAtMs, performance.now() + pauseMs);
      waitedMs += pauseMs;
      if (waitedMs > WAIT_MS_MAX) return response;
      response.close?.();
    }
  }
}

/** For programs without agent/os, such as the client-only CLI. */
export const RUNTIME_TIMERS: Timers = {
  after(afterMs, task) {
    const timer = setTimeout(task, afterMs);
    return { cancel: () => clearTimeout(timer) };
  },
};
