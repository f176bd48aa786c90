// One key's token bucket on the leader, and its max-min fair division among hosts.
//
// While the bucket is contended, its refill is credited to the hosts in equal parts, up to each
// host's demand. A host can take its own credit, and the tokens that no other host has credit for.
// Asking for more, or more often, therefore gains a host nothing.
import { assert } from "#agent/base/assert.ts";
import { hasLeases } from "#agent/quota/lease.ts";
import { type Grant, TOKENS_MAX, type TokenRequest } from "#agent/quota/messages.ts";
import type { Limit } from "./limit.ts";

/** A host that sends no request for this long no longer counts. */
const SHARE_IDLE_MS = 10_000;
/** A bucket is contended for this long after a shortage, and remembers its hosts as long. */
const CONTENDED_MS = 60_000;
/** A busy host asks more often than this. */
const BUSY_MS = 600;
const GAP_DECAY = 0.98;
const CREDIT_EVERY_MS = 5;
const RETRY_MS_MIN = 25;
const RETRY_MS_MAX = 200;
/** An idle host keeps credit for its equal share of this time, within 1 and IDLE_CREDIT_MAX. */
const IDLE_CREDIT_MS = 400;
const IDLE_CREDIT_MAX = 8;
/**
 * Under overload, tokens that a host has left unused go to the others at this pace, so that they
 * cause no spike. The overload ends after OVERLOAD_MS without a shortage.
 */
const OVERLOAD_PACE = 1.025;
const OVERLOAD_MS = 300;
const PACE_BURST_MS = 10;
const PACE_BURST_MIN = 8;
const RATE_WINDOW_MS = 5_000;
/** The limit's hosts share this part of the unspent tokens as leases, whatever their demand. */
const IDLE_LEASES_PART = 0.01;
/** Leases for demand come from this part. A host gets at most half of what the others leave of it. */
const LEASES_PART = 0.2;
/** A lease is filled only below this part of its size, because that needs a write to the store. */
const LEASE_FILL_PART = 0.9;
/** Longer than the time between a host's renewals. */
const LEASE_IDLE_MS = 180_000;
/** Absorbs the rounding of floating-point sums. */
export const EPSILON = 1e-6;

interface Share {
  credit: number;
  /** The size of the host's last request. */
  demand: number;
  /** An upper bound of the tokens that the host can return. */
  held: number;
  /** The unspent tokens of its lease, at its last request. */
  leased: number;
  seenAtMs: number;
  /** A host that has not asked again by then earns no credit for its demand. */
  dueAtMs: number;
  /** The longest recent time between two polls. It includes the round trip and stalls of the host. */
  gapMs: number;
  isShort: boolean;
}

export class Bucket {
  readonly limit: Limit;
  readonly key: string;
  /** The value of Limit.refilled() at which the bucket is full again. */
  fullAt: number;
  /** The store has this `fullAt`, or a later one. */
  storedFullAt = 0;
  /** Requests over the limit that hosts have reported. */
  denied = 0;
  /** The sum of Share.leased. */
  leased = 0;
  /** Leases of an earlier leader and of forgotten hosts. A host that reports them can return them. */
  unassigned = 0;
  readonly #shares = new Map<string, Share>();
  #credits = 0;
  #busyHosts = 0;
  #creditedAtMs = 0;
  #pacedUntilMs = 0;
  #shortAtMs = Number.NEGATIVE_INFINITY;
  /** Exponentially weighted sum of the granted tokens. */
  #recent = 0;
  #recentAtMs = 0;

  constructor(limit: Limit, key: string) {
    this.limit = limit;
    this.key = key;
    this.fullAt = limit.unknownFullAt;
  }

  get hosts(): number {
    return this.#shares.size;
  }

  /** Whole tokens in the bucket. */
  remaining(nowMs: number): number {
    return Math.floor(this.#level(nowMs) + EPSILON);
  }

  tokensPerSecond(nowMs: number): number {
    return (Math.max(0, this.#recentAt(nowMs)) * 1_000) / RATE_WINDOW_MS;
  }

  /** `selectedHosts` is the number of hosts that may use the limit. */
  grant(host: string, request: TokenRequest, selectedHosts: number, nowMs: number): Grant {
    this.#credit(nowMs);
    const share = this.#noteRequest(host, request, nowMs);
    const { tokens, retryMs } = this.#grantDemand(share, request, nowMs);
    const kept = request.kept + Math.max(0, tokens - request.needed);
    this.#setLeased(share, request.lease === undefined ? 0 : kept);
    const lease = this.#leaseSize(share, request, selectedHosts, nowMs);
    // Waiting requests must not wait for the store because of a lease. The host asks again.
    const isFilled = request.needed === 0 && kept < LEASE_FILL_PART * lease;
    const added = isFilled ? Math.min(lease - kept, Math.floor(this.remaining(nowMs) / 2)) : 0;
    this.#move(share, added, nowMs);
    this.#setLeased(share, share.leased + added);
    const remaining =
      Math.min(this.remaining(nowMs) + this.leased, this.limit.rate.burst) - share.leased;
    return { tokens: tokens + added, lease, remaining: Math.max(0, remaining), retryMs };
  }

  #leaseSize(share: Share, { lease }: TokenRequest, selectedHosts: number, nowMs: number): number {
    const { rate } = this.limit;
    if (lease === undefined || !hasLeases(rate) || nowMs - this.#shortAtMs < CONTENDED_MS) return 0;
    const unspent = Math.min(rate.burst, this.remaining(nowMs) + this.leased);
    const sizeMin = (IDLE_LEASES_PART * unspent) / selectedHosts;
    const sizeMax = (LEASES_PART * unspent - (this.leased - share.leased)) / 2;
    return Math.floor(Math.min(TOKENS_MAX, Math.max(sizeMin, Math.min(lease, sizeMax))));
  }

  /** Leased tokens count in tokensPerSecond() when they are spent. */
  #setLeased(share: Share, tokens: number): void {
    const change = Math.min(tokens, share.held) - share.leased;
    share.leased += change;
    this.leased += change;
    this.#recent -= change;
  }

  #grantDemand(
    share: Share,
    { needed, prefetch }: TokenRequest,
    nowMs: number,
  ): Pick<Grant, "tokens" | "retryMs"> {
    const { burst, tokensPerMs } = this.limit.rate;
    const level = this.remaining(nowMs);
    const own = Math.floor(share.credit + EPSILON);
    const reserved = Math.min(
      Math.floor(this.#credits - share.credit + EPSILON),
      this.#reservedMax,
    );
    const available = Math.max(
      Math.min(own, level),
      Math.min(level - reserved, this.#pacedTokens(level, nowMs)),
    );
    // Tokens that lie unused on one host are missing on the others, and a crash loses them.
    const advanceMax = Math.min(available / 4, Math.max(burst / 100, 1_000 * tokensPerMs));
    const advance = Math.max(own, Math.floor(advanceMax), Math.floor(tokensPerMs * RETRY_MS_MIN));
    const tokens = Math.min(available, needed + Math.min(prefetch, advance));
    assert(tokens >= 0 && tokens <= level, "a grant takes only tokens that the bucket has");
    this.#move(share, tokens, nowMs);
    this.#pacedUntilMs += tokens / tokensPerMs;
    const spent = Math.min(share.credit, tokens);
    share.credit -= spent;
    this.#credits -= spent;

    const remaining = level - tokens;
    share.isShort = tokens === available && tokens < share.demand;
    if (!share.isShort) return { tokens, retryMs: 0 };
    if (nowMs - this.#shortAtMs > OVERLOAD_MS) this.#pacedUntilMs = nowMs;
    this.#shortAtMs = nowMs;
    const nextTokenMs = (remaining + 1 - this.#level(nowMs)) / tokensPerMs;
    // Many hosts poll less often, but all poll before the bucket overflows.
    const pollMs = Math.min(
      RETRY_MS_MAX,
      RETRY_MS_MIN + this.#busyHosts / 2,
      burst / tokensPerMs / 4,
    );
    // A host with a small share asks less often than it could poll.
    const shareMs = Math.min(SHARE_IDLE_MS, this.#busyHosts / tokensPerMs);
    share.dueAtMs = nowMs + 2 * Math.max(pollMs, shareMs, share.gapMs);
    return { tokens, retryMs: Math.ceil(Math.max(nextTokenMs, pollMs)) };
  }

  /** Takes back tokens that were never sent. */
  revoke(host: string, tokens: number, nowMs: number): void {
    const share = this.#shares.get(host);
    if (share === undefined) return;
    this.#move(share, -Math.min(tokens, share.held), nowMs);
    this.#setLeased(share, Math.max(0, share.leased - tokens));
  }

  /** Forgets idle hosts. Returns true if the bucket then equals a new one. */
  sweep(nowMs: number): boolean {
    const idleMs = nowMs - this.#shortAtMs < CONTENDED_MS ? CONTENDED_MS : SHARE_IDLE_MS;
    for (const [host, share] of this.#shares) {
      if (nowMs - share.seenAtMs < (share.leased > 0 ? LEASE_IDLE_MS : idleMs)) continue;
      this.leased -= share.leased;
      this.unassigned = Math.min(
        this.unassigned + share.leased,
        Math.floor(LEASES_PART * this.limit.rate.burst),
      );
      this.#shares.delete(host);
      this.#credits -= share.credit;
    }
    return this.hosts === 0 && this.fullAt <= this.limit.refilled(nowMs);
  }

  #noteRequest(host: string, request: TokenRequest, nowMs: number): Share {
    const share = this.#shares.getOrInsertComputed(host, () => ({
      credit: 0,
      demand: 0,
      held: 0,
      leased: 0,
      seenAtMs: 0,
      dueAtMs: 0,
      gapMs: 0,
      isShort: false,
    }));
    const assigned = Math.min(
      this.unassigned,
      Math.max(0, request.kept + request.returned - share.held),
    );
    this.unassigned -= assigned;
    share.held += assigned;
    share.leased += assigned;
    this.leased += assigned;
    this.#move(share, -Math.min(request.returned, share.held), nowMs);
    this.denied += request.denied;
    share.demand = request.needed + request.prefetch;
    const gapMs = nowMs - share.seenAtMs;
    if (share.isShort && gapMs < BUSY_MS) share.gapMs = Math.max(gapMs, share.gapMs * GAP_DECAY);
    share.seenAtMs = nowMs;
    share.dueAtMs = nowMs + BUSY_MS;
    return share;
  }

  #pacedTokens(level: number, nowMs: number): number {
    const { tokensPerMs, burst } = this.limit.rate;
    const burstMs = Math.max(PACE_BURST_MS, PACE_BURST_MIN / tokensPerMs);
    this.#pacedUntilMs = Math.min(
      nowMs + OVERLOAD_MS,
      Math.max(this.#pacedUntilMs, nowMs - burstMs),
    );
    if (nowMs - this.#shortAtMs > OVERLOAD_MS || burstMs > OVERLOAD_MS) return level;
    // Tokens are held back only while the bucket has room for the refill.
    const heldMax = 0.9 * Math.min(burst, 1_000 * tokensPerMs);
    return Math.floor(Math.max(level - heldMax, (nowMs - this.#pacedUntilMs) * tokensPerMs));
  }

  #level(nowMs: number): number {
    const used = Math.max(0, this.fullAt - this.limit.refilled(nowMs));
    return Math.max(0, this.limit.rate.burst - used);
  }

  #recentAt(nowMs: number): number {
    return this.#recent * Math.exp((this.#recentAtMs - nowMs) / RATE_WINDOW_MS);
  }

  /** Moves tokens from the bucket to a host, or back if negative. */
  #move(share: Share, tokens: number, nowMs: number): void {
    assert(share.held + tokens >= 0, "a host returns only tokens that it holds");
    const refilled = this.limit.refilled(nowMs);
    // After `burst` was lowered, the bucket is empty rather than overdrawn.
    this.fullAt =
      Math.min(Math.max(this.fullAt, refilled), refilled + this.limit.rate.burst) + tokens;
    share.held += tokens;
    this.#recent = this.#recentAt(nowMs) + tokens;
    this.#recentAtMs = nowMs;
  }

  /** Credit of idle hosts must not fill the bucket, because the refill would then be lost. */
  get #reservedMax(): number {
    return Math.ceil(this.limit.rate.burst / 2);
  }

  /**
   * The refill, corrected so that the credit follows the level. Otherwise the host that polls
   * fastest would get all returned tokens, and would win whenever credit exceeds the tokens.
   */
  #newCredit(credits: number, passedMs: number, nowMs: number): number {
    const level = this.#level(nowMs);
    const refilled = passedMs * this.limit.rate.tokensPerMs;
    if (level < Math.min(credits, this.#reservedMax / 2) - 1) return refilled / 2;
    return Math.max(refilled, Math.min(level - credits, refilled * OVERLOAD_PACE));
  }

  /** Divides the refill since the last call by water-filling. */
  #credit(nowMs: number): void {
    const passedMs = nowMs - this.#creditedAtMs;
    if (passedMs < Math.max(CREDIT_EVERY_MS, this.hosts / 20)) return;
    this.#creditedAtMs = nowMs;
    const isContended = nowMs - this.#shortAtMs < CONTENDED_MS;
    if (!isContended && this.#credits === 0) return;
    const equalShare = (IDLE_CREDIT_MS * this.limit.rate.tokensPerMs) / this.hosts;
    const idleCredit = Math.min(IDLE_CREDIT_MAX, equalShare);
    this.#busyHosts = 0;
    const open = [...this.#shares.values()].map((share) => {
      const demand = nowMs < share.dueAtMs ? share.demand : 0;
      const creditMax = isContended ? Math.max(demand + 1, idleCredit) : 0;
      if (demand > 0) this.#busyHosts++;
      if (!isContended || nowMs - share.seenAtMs > BUSY_MS)
        share.credit = Math.min(share.credit, creditMax);
      return { share, room: Math.max(0, creditMax - share.credit) };
    });
    const credits = open.reduce((sum, { share }) => sum + share.credit, 0);
    let refill = this.#newCredit(credits, passedMs, nowMs);
    this.#credits = 0;
    open.sort((a, b) => a.room - b.room);
    for (const [i, { share, room }] of open.entries()) {
      const part = Math.min(room, refill / (open.length - i));
      share.credit += part;
      refill -= part;
      this.#credits += share.credit;
    }
  }
}
