// HTTP/2 flood protection: limits the useless work that a peer can cause. Each kind has a token
// bucket. Exceeding it closes the connection with ENHANCE_YOUR_CALM (RFC 9113 10.5) and is counted.

/**
 * Limit on streams reset by the peer (rapid reset, CVE-2023-44487) or by us because of the peer
 * (MadeYouReset, CVE-2025-8671). Each costs us a request started for nothing.
 */
const RESETS = { burst: 1_000, perSecond: 100 } as const;
/**
 * Limit on frames that make no progress: SETTINGS, PING, PRIORITY, WINDOW_UPDATE, empty DATA,
 * frames for closed streams, and unknown types. Each request and each frame of content earns two
 * more.
 */
const IDLE_FRAMES = { burst: 10_000, perSecond: 1_000 } as const;
const EARNED = 2;

class Allowance {
  readonly #limit: { readonly burst: number; readonly perSecond: number };
  #left: number;
  #sinceMs: number;

  constructor(limit: { readonly burst: number; readonly perSecond: number }, nowMs: number) {
    this.#limit = limit;
    this.#left = limit.burst;
    this.#sinceMs = nowMs;
  }

  earn(count: number): void {
    if (this.#left < this.#limit.burst) this.#left += count;
  }

  /** Reads the clock only when the bucket is empty. */
  spend(now: () => number): boolean {
    if (this.#left < 1) {
      const nowMs = now();
      this.#left += ((nowMs - this.#sinceMs) * this.#limit.perSecond) / 1_000;
      this.#left = Math.min(this.#left, this.#limit.burst);
      this.#sinceMs = nowMs;
    }
    this.#left--;
    return this.#left >= 0;
  }
}

export class FloodGuard {
  readonly #resets: Allowance;
  readonly #idleFrames: Allowance;
  readonly #now: () => number;

  constructor(now: () => number) {
    this.#now = now;
    this.#resets = new Allowance(RESETS, now());
    this.#idleFrames = new Allowance(IDLE_FRAMES, now());
  }

  /** Returns false if the limit is exceeded. */
  allowsReset(): boolean {
    return this.#resets.spend(this.#now);
  }

  allowsIdleFrame(): boolean {
    return this.#idleFrames.spend(this.#now);
  }

  /** Records useful traffic in either direction. */
  onProgress(): void {
    this.#idleFrames.earn(EARNED);
  }
}
