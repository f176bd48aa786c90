// A request's wait for one token. The chain runs again after a pause, so the pause also carries the
// verdicts of the limits before it.

import type { FilterState } from "#agent/proxy/http/filter-state.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import type { BucketName, Verdict } from "#agent/quota/messages.ts";
import type { ThreadTokens } from "#agent/quota/thread-tokens.ts";

/** The main thread enforces the timeout. This margin applies only if that thread is stalled. */
const MARGIN_MS = 100;

export interface Decided {
  readonly bucket: BucketName;
  verdict: Verdict;
}

interface TokenPauseConfig {
  readonly bucket: BucketName;
  readonly decided: readonly Decided[];
  readonly timeoutMs: number;
}

export class TokenPause implements Pause {
  readonly is = "paused";
  readonly withinMs: number;
  readonly decided: readonly Decided[];
  readonly #own: Decided;
  readonly #tokens: ThreadTokens;
  #isCancelled = false;

  constructor({ bucket, decided, timeoutMs }: TokenPauseConfig, tokens: ThreadTokens) {
    this.withinMs = timeoutMs + MARGIN_MS;
    this.#own = { bucket, verdict: "unavailable" };
    this.decided = [...decided, this.#own];
    this.#tokens = tokens;
  }

  start(resume: () => void): void {
    this.#tokens.acquire(this.#own.bucket, (verdict) => {
      if (this.#isCancelled) return false;
      this.#own.verdict = verdict;
      resume();
      return true;
    });
  }

  cancel(): void {
    this.#isCancelled = true;
  }
}

/** The verdict that a resumed request already has for this limit. */
export function decidedBefore(state: FilterState, limit: string): Verdict | undefined {
  const decided = state.findAll(TokenPause).at(-1)?.decided;
  return decided?.find(({ bucket }) => bucket.limit === limit)?.verdict;
}
