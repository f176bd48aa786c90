// One key's prepaid tokens on one host: estimates the demand, fetches tokens ahead of it, and
// returns unused ones. Runs on the main thread.
//
//   idle -> requesting -> idle
//                      -> backoff (the server's bucket is empty, or it gave no grant) -> idle
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import type { Requester } from "./leader-link.ts";
import type { Lease } from "./lease.ts";
import {
  type BucketName,
  type EntryRef,
  type Grant,
  TOKENS_MAX,
  type Verdict,
} from "./messages.ts";
import type { TokenTable } from "./token-table.ts";

/** A host holds the tokens for this much of its demand, and fetches more when half are left. */
const PREFETCH_MS = 400;
const DEMAND_WINDOW_MS = 500;
/** A key with less recent demand gets no tokens in advance, so that other hosts can use them. */
const BUSY_TOKENS_MIN = 2.5;
const SAMPLE_MS_MIN = 20;
/** Bounds the time until a host notices returned tokens or a raised limit. */
const BACKOFF_MS_MAX = 1_000;
const NO_GRANT_BACKOFF_MS = 100;
const IDLE_MS = 5_000;
/** An idle key's unpaid cost is dropped after this time, to free its entry. */
const DEBT_IDLE_MS = 3_600_000;
/** A key counts as over its limit for this long after a denial. */
const OVER_LIMIT_MS = 30_000;

export interface LimitSettings {
  readonly timeoutMs: number;
  /** Requests pass while no server responds. */
  readonly failsOpen: boolean;
  readonly tokensPerMs: number;
  readonly burst: number;
  readonly isKeyed: boolean;
}

export interface PrepaidDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly table: TokenTable;
  /** Calls request() when the link can send, and then onResponse(). */
  enqueue(bucket: Requester): void;
  /** Time since the leader last responded, or 0 while it is connected. */
  outageMs(): number;
  /** Time since the end of the last outage. */
  sinceOutageMs(): number;
}

interface Waiter {
  readonly timer: Timer;
  reply(verdict: Verdict): void;
}

export class PrepaidBucket implements Requester {
  readonly name: BucketName;
  readonly entry: EntryRef;
  settings: LimitSettings;
  /** When it is removed, the next sweep() returns its tokens. */
  lease: Lease | undefined;
  readonly #deps: PrepaidDeps;
  readonly #waiters = new Set<Waiter>();
  #state: "idle" | "requesting" | "backoff" = "idle";
  /** Costs of admitted requests. The host admits no further request until they are paid. */
  #debt = 0;
  /** The part of the current request that pays for requests admitted during an outage. */
  #unserved = 0;
  #denied = 0;
  /** Exponentially weighted sums of the demand, and of the time in which it arose. */
  #demand = 0;
  #demandMs = 0;
  #sampledAtMs: number;
  #usedAtMs: number;
  #deniedAtMs = Number.NEGATIVE_INFINITY;
  #target = 0;
  #backoff: Timer | undefined;

  constructor(config: Pick<PrepaidBucket, "name" | "entry" | "settings">, deps: PrepaidDeps) {
    this.name = config.name;
    this.entry = config.entry;
    this.settings = config.settings;
    this.#deps = deps;
    this.#sampledAtMs = this.#usedAtMs = deps.clock.nowMs();
  }

  /** Calls `reply` once, within the limit's timeout. */
  acquire(reply: Waiter["reply"]): void {
    const { table, timers, outageMs } = this.#deps;
    const { timeoutMs } = this.settings;
    table.count(this.entry, "demand", 1);
    if (outageMs() >= timeoutMs) table.setWhenEmpty(this.entry, "unavailable");
    const verdict = table.decide(this.entry);
    if (verdict === undefined) {
      const waiter: Waiter = { reply, timer: timers.after(timeoutMs, () => this.#timeOut(), 0) };
      this.#waiters.add(waiter);
    } else reply(verdict);
    if (verdict === "granted") this.refill();
    else this.#enqueue();
  }

  /** Negative tokens are a refund. */
  charge(tokens: number): void {
    const { table } = this.#deps;
    if (tokens < 0) {
      this.#distribute(-tokens);
      // A request that fails over needs its token at the next host now.
      if (this.#surplus > 0) this.#enqueue();
    } else {
      table.count(this.entry, "demand", Math.min(tokens, TOKENS_MAX));
      this.#debt += tokens - table.take(this.entry, tokens);
      this.refill();
    }
  }

  /** Requests tokens if the host is short of them. */
  refill(): void {
    if (this.#state !== "idle") return;
    const { table } = this.#deps;
    this.#sample();
    const lowWater = this.#target > 0 ? Math.floor(this.#target / 2) : -1;
    if (this.#needed > 0 || table.tokens(this.entry) <= lowWater) this.#enqueue();
    else table.setLowWater(this.entry, lowWater);
  }

  /** Time since the key's last request. */
  get idleMs(): number {
    return this.#deps.clock.nowMs() - this.#usedAtMs;
  }

  /** True while tokens wait for their return, or a request for its response. */
  get isPending(): boolean {
    return this.#surplus > 0 || this.#state === "requesting";
  }

  /**
   * Call periodically. Returns surplus tokens, and renews a lease that is older than `renewMs`.
   * True: the key is idle, and can be released.
   */
  sweep(renewMs: number): boolean {
    this.#sample();
    const { idleMs } = this;
    if (this.#isLeaseShort || this.lease?.isOutdated(this.#sampledAtMs, renewMs)) this.#enqueue();
    if (this.#surplus > 0 || this.#denied > 0 || (this.#debt > 0 && idleMs < IDLE_MS))
      this.#enqueue();
    // Only a grant ends this state, and data threads send no message while it lasts.
    if (this.#deps.table.isUnavailable(this.entry)) this.#enqueue();
    if (this.lease !== undefined || (this.#surplus > 0 && this.#deps.outageMs() === 0))
      return false;
    return this.#waiters.size === 0 && idleMs > (this.#debt > 0 ? DEBT_IDLE_MS : IDLE_MS);
  }

  /** The entry must not be used afterwards. */
  close(): void {
    this.#backoff?.cancel();
    this.#replyToAll("unavailable");
  }

  request(): ReturnType<Requester["request"]> {
    const { table } = this.#deps;
    this.#sample();
    const unserved = table.drain(this.entry, "unserved");
    this.#unserved = this.settings.failsOpen ? unserved : 0;
    const denied = this.#denied;
    this.#denied = 0;
    return {
      needed: this.#needed + this.#unserved,
      returned: table.take(this.entry, this.#surplus),
      kept: table.tokens(this.entry),
      lease: this.lease?.request(this.#sampledAtMs),
      prefetch: Math.max(0, this.#target - table.tokens(this.entry)),
      denied,
    };
  }

  onResponse(grant: Grant | undefined): void {
    const { table } = this.#deps;
    if (grant === undefined) {
      // The bucket is no longer known to be empty, so the failure mode must apply.
      table.stopDenying(this.entry);
      this.#backOff(NO_GRANT_BACKOFF_MS, () => this.#enqueue());
      return;
    }
    table.setRemaining(this.entry, grant.remaining);
    if (this.lease !== undefined) this.lease.size = grant.lease;
    // An outage leaves no debt, because it would deny requests long after the servers are back.
    this.#distribute(Math.max(0, grant.tokens - this.#unserved));
    if (grant.retryMs === 0) {
      table.setWhenEmpty(this.entry, "request");
      this.#state = "idle";
      // The server may have granted less in advance than the target.
      if (this.#needed > 0 || (grant.tokens > 0 && this.#isLeaseShort)) this.#enqueue();
      else table.setLowWater(this.entry, Math.floor(table.tokens(this.entry) / 2));
      return;
    }
    if (this.#awaitsRefill(grant.retryMs)) {
      table.setWhenEmpty(this.entry, "request");
      this.#backOff(grant.retryMs, () => this.refill());
    } else this.#deny(grant);
  }

  /**
   * A new leader's bucket may start empty, while the outage has left requests waiting. They wait for
   * the refill too, unless the key was already over its limit.
   */
  #awaitsRefill(retryMs: number): boolean {
    const { clock, sinceOutageMs } = this.#deps;
    const { timeoutMs, tokensPerMs } = this.settings;
    const refillMs = Math.max(retryMs, this.#needed / tokensPerMs);
    return (
      sinceOutageMs() + refillMs < timeoutMs && clock.nowMs() - this.#deniedAtMs > OVER_LIMIT_MS
    );
  }

  #deny(grant: Grant): void {
    const { table, clock } = this.#deps;
    if (this.#waiters.size > 0) this.#deniedAtMs = clock.nowMs();
    table.setWhenEmpty(this.entry, grant.retryMs + this.#debt / this.settings.tokensPerMs);
    this.#denied += this.#waiters.size;
    this.#replyToAll("denied");
    this.#backOff(Math.min(grant.retryMs, BACKOFF_MS_MAX), () => {
      this.#sample();
      // A busy key's requests are denied during the round trip. Those of a slow key wait for it.
      // Without new demand, the next request starts the refill, so scarce tokens do not lie unused.
      if (this.#surplus > 0) this.#enqueue();
      else if (this.#usedAtMs < this.#sampledAtMs) table.setLowWater(this.entry, TOKENS_MAX);
      else if (this.#target > 0) this.refill();
      if (this.#state === "idle" || this.#deps.outageMs() > 0) table.stopDenying(this.entry);
    });
  }

  get #needed(): number {
    return this.#debt + this.#waiters.size;
  }

  get #surplus(): number {
    const tokens = this.#deps.table.tokens(this.entry);
    const leased = this.lease?.size ?? 0;
    return tokens > Math.max(1.5 * this.#target, 1.1 * leased)
      ? tokens - Math.max(this.#target, leased)
      : 0;
  }

  get #isLeaseShort(): boolean {
    return this.lease?.isShort(this.#deps.table.tokens(this.entry)) === true;
  }

  #enqueue(): void {
    if (this.#state !== "idle") return;
    this.#state = "requesting";
    this.#deps.table.setLowWater(this.entry, -1);
    this.#deps.enqueue(this);
  }

  #backOff(ms: number, then: () => void): void {
    this.#state = "backoff";
    this.#backoff = this.#deps.timers.after(ms, () => {
      this.#state = "idle";
      then();
    });
  }

  #timeOut(): void {
    this.#deps.table.setWhenEmpty(this.entry, "unavailable");
    this.#deps.table.count(this.entry, "unserved", this.#waiters.size);
    this.#replyToAll("unavailable");
  }

  #distribute(tokens: number): void {
    const paid = Math.min(tokens, this.#debt);
    this.#debt -= paid;
    const served = Math.min(tokens - paid, this.#waiters.size);
    this.#deps.table.add(this.entry, tokens - paid - served);
    this.#replyToAll("granted", served);
  }

  #replyToAll(verdict: Verdict, countMax = this.#waiters.size): void {
    for (const waiter of this.#waiters.values().take(countMax)) {
      this.#waiters.delete(waiter);
      waiter.timer.cancel();
      waiter.reply(verdict);
    }
  }

  #sample(): void {
    const { table, clock } = this.#deps;
    const nowMs = clock.nowMs();
    const passedMs = nowMs - this.#sampledAtMs;
    const demand = table.drain(this.entry, "demand");
    const denied = table.drain(this.entry, "denied");
    this.#denied += denied;
    if (denied > 0) this.#deniedAtMs = nowMs;
    this.lease?.sample(demand, passedMs);
    this.#sampledAtMs = nowMs;
    if (demand > 0) this.#usedAtMs = nowMs;
    // A sudden change replaces the history, so that few requests wait and few tokens lie unused.
    const isRise =
      demand >= 3 && demand * this.#demandMs > 8 * this.#demand * Math.max(1, passedMs);
    const isStop =
      demand === 0 &&
      passedMs >= SAMPLE_MS_MIN &&
      this.#demand * passedMs > 8 * Math.max(SAMPLE_MS_MIN, this.#demandMs);
    const weight = isRise || isStop ? 0 : Math.exp(-passedMs / DEMAND_WINDOW_MS);
    this.#demand = this.#demand * weight + demand;
    this.#demandMs = this.#demandMs * weight + passedMs;
    const expected = (PREFETCH_MS * this.#demand) / Math.max(SAMPLE_MS_MIN, this.#demandMs);
    const isBusy = this.#demand >= BUSY_TOKENS_MIN && nowMs - this.#usedAtMs < DEMAND_WINDOW_MS;
    this.#target = isBusy ? Math.min(TOKENS_MAX, Math.ceil(expected) + 2) : 0;
  }
}
