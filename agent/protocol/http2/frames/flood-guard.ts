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
/**
 * Limit on tunnels that are reset before any work has started for them. Proxies do that for their
 * clients, and it costs us only a header block.
 */
export const TUNNEL_RESETS = { burst: 10_000, perSecond: 1_000 } as const;
/** The content that may be in transit when we reset a tunnel: one window, and 16 in all. */
const LATE_BYTES = { perReset: 256 * 1024, max: 4 * 1024 * 1024 } as const;

interface Rate {
  readonly burst: number;
  readonly perSecond: number;
}

class Allowance {
  readonly #limit: Rate;
  #left: number;
  #sinceMs: number;

  constructor(limit: Rate, nowMs: number) {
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
  #lateBytes = 0;

  constructor(now: () => number, resets: Rate = RESETS) {
    this.#now = now;
    this.#resets = new Allowance(resets, now());
    this.#idleFrames = new Allowance(IDLE_FRAMES, now());
  }

  /** Returns false if the limit is exceeded. */
  allowsReset(): boolean {
    return this.#resets.spend(this.#now);
  }

  allowsIdleFrame(): boolean {
    return this.#idleFrames.spend(this.#now);
  }

  /** Records our reset of an open tunnel. Its peer could have sent as much without the reset. */
  onTunnelReset(): void {
    this.#lateBytes = Math.min(this.#lateBytes + LATE_BYTES.perReset, LATE_BYTES.max);
  }

  /** Counts content for a closed stream. Returns false if no reset of a tunnel explains it. */
  allowsLateContent(bytes: number): boolean {
    if (bytes === 0 || bytes > this.#lateBytes) return false;
    this.#lateBytes -= bytes;
    return true;
  }

  /** Records useful traffic in either direction. */
  onProgress(): void {
    this.#idleFrames.earn(EARNED);
  }
}
