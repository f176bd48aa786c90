// A host's lease of one key: tokens of a large budget that it keeps for an outage of the servers
// (docs/design/quotas.md). The host states its demand, and the leader decides the size.

/** A host asks for this much of its demand, and renews at RENEW_PART. That leaves over ten minutes. */
const LEASE_MS = 900_000;
const RENEW_PART = 0.75;
/** The higher average counts, so a lease grows fast and shrinks slowly. */
const DEMAND_WINDOWS_MS = [3_000, 60_000];
/** A short burst counts as the demand of this time. */
const DEMAND_MS_MIN = 2_000;

/** In a smaller bucket, the tokens on other hosts would deny a noticeable part of the requests. */
const LEASED_BURST_MIN = 1_000;
/** A faster bucket would be full again beside its leases, and so admit a larger burst. */
const LEASED_REFILL_MS_MIN = 60_000;

/** True if a limit is large enough for leases. */
export const hasLeases = ({
  burst,
  tokensPerMs,
}: {
  readonly burst: number;
  readonly tokensPerMs: number;
}): boolean => burst >= LEASED_BURST_MIN && Math.round(burst / tokensPerMs) >= LEASED_REFILL_MS_MIN;

export class Lease {
  /** The tokens that the leader lets this host keep. */
  size = 0;
  /** Exponentially weighted sums of the demand, and of the time since it began. */
  readonly #averages = DEMAND_WINDOWS_MS.map((windowMs) => ({ windowMs, demand: 0, ms: 0 }));
  #requested = 0;
  #requestedAtMs = Number.NEGATIVE_INFINITY;

  /** Adds the tokens that requests have asked for in `passedMs`. */
  sample(demand: number, passedMs: number): void {
    for (const average of this.#averages) {
      const weight = average.demand < 1 ? 0 : Math.exp(-passedMs / average.windowMs);
      average.demand = average.demand * weight + demand;
      average.ms = average.ms * weight + passedMs;
    }
  }

  /** Returns the size to ask for. */
  request(nowMs: number): number {
    this.#requestedAtMs = nowMs;
    this.#requested = this.#wanted;
    return this.#requested;
  }

  /** True if the host's tokens no longer cover the lease. */
  isShort(tokens: number): boolean {
    return tokens < RENEW_PART * this.size;
  }

  /** True if the demand has risen, or the last request is older than `ageMaxMs`. */
  isOutdated(nowMs: number, ageMaxMs: number): boolean {
    return (
      nowMs - this.#requestedAtMs >= ageMaxMs ||
      RENEW_PART * this.#wanted > Math.max(this.#requested, this.size)
    );
  }

  get #wanted(): number {
    const rates = this.#averages.map(({ demand, ms }) => demand / Math.max(DEMAND_MS_MIN, ms));
    return Math.ceil(LEASE_MS * Math.max(...rates));
  }
}
