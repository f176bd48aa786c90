// A concurrency limiter with max-min fairness among the clients of one workload, across all threads
// of the agent. Requests pass immediately while the workload has capacity. Otherwise they queue,
// and the client with the fewest active requests for its weight goes next. Ties go to the earliest
// due time. A greedy client only lengthens its own queue.
//
// Threads count in shared slots without locks: one block for the workload and one per bucket.
// Clients are hashed to buckets, and two clients in one bucket split its share. Two threads can see
// the same free capacity, so a limit can be exceeded by one request per additional thread.
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import type { Slots } from "#agent/base/slots.ts";
import type { AdaptiveLimit } from "./adaptive-limit.ts";

/** Slot offsets in the block of a workload or a bucket. */
const ACTIVE = 0;
const WAITING = 1;
/** Other threads do not notify this one when they free capacity, so it polls. */
const POLL_EVERY_MS = 16;
/** Weight of the newest sample in the moving average of response times. */
const NEWEST = 0.1;
/** Time to learn whether long requests dominate, when all permits are in use. */
const LEARN_MS = 5_000;

export interface ShareConfig {
  /** Maximum concurrent requests. */
  readonly limit: number | AdaptiveLimit;
  /** Maximum queued requests per client. */
  readonly queue: number;
  /** A request that would wait longer is rejected immediately. */
  readonly waitMs: number;
  /** First slot of the workload's block, and of each bucket's block. */
  readonly slot: number;
  readonly buckets: readonly number[];
}

export interface ShareDeps {
  readonly clock: Pick<Clock, "nowMs">;
  readonly slots: Slots;
  readonly timers: Timers;
  /** Runs the task after the current events, since a request can end in the middle of one. */
  soon(task: () => void): void;
  /** Must be the same on all threads, and not controllable by clients. */
  hashOf(caller: string): number;
}

/** The limiter of one workload on one thread. */
export class FairShares {
  readonly config: ShareConfig;
  readonly #deps: ShareDeps;
  /** Clients with queued requests on this thread. */
  readonly #waiting = new Set<Share>();
  #pollTimer: Timer | undefined;
  #servesSoon = false;
  /** Average milliseconds until a response begins; 0 if not measured yet. */
  responseMs = 0;
  /**
   * The fraction of permit time used by requests that held their permit for longer than `waitMs`.
   */
  #longFraction = 0;

  constructor(config: ShareConfig, deps: ShareDeps) {
    this.config = config;
    this.#deps = deps;
  }

  of(caller: string, weight: number): Share {
    const { buckets } = this.config;
    const bucket = buckets[(this.#deps.hashOf(caller) >>> 0) % buckets.length] as number;
    return new Share(this, this.#deps.slots, bucket, weight);
  }

  get limit(): number {
    const { limit } = this.config;
    return typeof limit === "number" ? limit : limit.current;
  }

  /** Active requests of all clients. */
  get active(): number {
    return this.#deps.slots.read(this.config.slot + ACTIVE);
  }

  /** Whether another queued client goes first. */
  isBehindOthers(share: Share): boolean {
    const { slots } = this.#deps;
    const { slot, buckets } = this.config;
    if (slots.read(slot + WAITING) <= share.waiting) return false;
    const nowMs = this.#deps.clock.nowMs();
    const mine = share.active / share.weight;
    const dueMs = this.#dueInMs(share.bucket, nowMs) - ONE_THREAD_MS;
    return buckets.some((bucket) => {
      if (bucket === share.bucket || slots.read(bucket + WAITING) <= 0) return false;
      const theirs = slots.read(bucket + ACTIVE) / this.#weightAt(bucket);
      return theirs < mine || (theirs === mine && this.#dueInMs(bucket, nowMs) < dueMs);
    });
  }

  /** Milliseconds until the bucket is next due. Clients without recent requests come first. */
  #dueInMs(bucket: number, nowMs: number): number {
    if (!this.#isRecent(bucket, nowMs)) return Number.NEGATIVE_INFINITY;
    return (this.#deps.slots.read(bucket + DUE) - Math.floor(nowMs)) | 0;
  }

  #isRecent(bucket: number, nowMs: number): boolean {
    const seen = this.#deps.slots.readRelaxed(bucket + SEEN);
    return seen !== 0 && ((secondOf(nowMs) - seen) | 0) < RECENT_S;
  }

  /** The weight of the client that last queued in this bucket, on any thread. */
  #weightAt(bucket: number): number {
    return (this.#deps.slots.readRelaxed(bucket + WEIGHT) || WEIGHT_PARTS) / WEIGHT_PARTS;
  }

  /**
   * The client's fair share of concurrent requests under contention. `isCompeting` tells whether
   * the client of a bucket takes part.
   */
  fairShareOf(share: Share, isCompeting = (bucket: number) => this.#isBusy(bucket)): number {
    let others = this.#reservesPermit ? 1 : 0;
    for (const bucket of this.config.buckets)
      if (bucket !== share.bucket && isCompeting(bucket)) others += this.#weightAt(bucket);
    return (this.limit * share.weight) / (share.weight + others);
  }

  #isBusy(bucket: number): boolean {
    const { slots } = this.#deps;
    return slots.readRelaxed(bucket + ACTIVE) + slots.readRelaxed(bucket + WAITING) > 0;
  }

  /**
   * True if long requests hold most permits. A new client could not wait until one is released, so
   * shares are computed for one extra client.
   */
  get #reservesPermit(): boolean {
    return this.#longFraction > LONG_FRACTION_MAX && this.limit >= RESERVE_FROM_LIMIT;
  }

  /**
   * Whether a request of this client can get a permit. The last permit is only for clients below
   * their share among all recent clients. With long requests the shares leave it free, or several
   * greedy clients would hold every permit when another arrives.
   */
  hasPermitFor(share: Share): boolean {
    const free = this.limit - this.active;
    if (free !== 1 || this.limit < RESERVE_FROM_LIMIT) return free > 0;
    const nowMs = this.#deps.clock.nowMs();
    const { active } = share;
    const fairShare = this.fairShareOf(
      share,
      (bucket) => this.#isBusy(bucket) || this.#isRecent(bucket, nowMs),
    );
    if (!this.#reservesPermit) return active < fairShare;
    return active + 1 <= fairShare || (active === 0 && this.#dueInMs(share.bucket, nowMs) <= 0);
  }

  seen(bucket: number): void {
    this.#deps.slots.write(bucket + SEEN, secondOf(this.#deps.clock.nowMs()));
  }

  count(bucket: number, counter: typeof ACTIVE | typeof WAITING, delta: number): void {
    this.#deps.slots.hold(this.config.slot + counter, delta);
    this.#deps.slots.hold(bucket + counter, delta);
  }

  entered(share: Share): void {
    this.#waiting.add(share);
    this.#pollTimer ??= this.#deps.timers.after(POLL_EVERY_MS, () => {
      this.#pollTimer = undefined;
      this.serve();
    });
  }

  left(share: Share): void {
    this.#waiting.delete(share);
  }

  /**
   * Records that the client held a permit since `sinceMs`. It is next due when that duration equals
   * its share of the elapsed time.
   */
  recordUse(share: Share, sinceMs: number, hasResponse: boolean): void {
    const { slots, clock } = this.#deps;
    const ms = clock.nowMs() - sinceMs;
    if (hasResponse) this.#measured(ms);
    const isLong = ms > this.config.waitMs ? 1 : 0;
    this.#longFraction += (isLong - this.#longFraction) * Math.min(1, ms / (this.limit * LEARN_MS));
    if (!this.#reservesPermit && slots.read(this.config.slot + WAITING) <= 0) return;
    this.seen(share.bucket);
    const dueMs = sinceMs + (ms * (isLong ? LONG_COUNTS : 1)) / this.fairShareOf(share);
    slots.write(share.bucket + DUE, Math.floor(dueMs) | 0);
  }

  #measured(ms: number): void {
    this.responseMs =
      this.responseMs === 0 ? ms : this.responseMs + NEWEST * (ms - this.responseMs);
    const { limit } = this.config;
    if (typeof limit !== "number") limit.record(ms, this.active);
  }

  /** Called when a request has ended. */
  freed(): void {
    if (this.#waiting.size === 0 || this.#servesSoon) return;
    this.#servesSoon = true;
    this.#deps.soon(() => {
      this.#servesSoon = false;
      this.serve();
    });
  }

  /** Starts queued requests while there is capacity. */
  serve(): void {
    for (let next = this.#next(); next !== undefined; next = this.#next()) {
      next.startNext();
      if (this.#waiting.delete(next)) this.#waiting.add(next); // rotate, so that a client's ports are served round-robin
    }
    const [some] = this.#waiting;
    if (some !== undefined) this.entered(some);
  }

  #next(): Share | undefined {
    if (this.#waiting.size === 0) return undefined;
    let best: Share | undefined;
    for (const share of this.#waiting)
      if (best === undefined || this.#isBefore(share, best)) best = share;
    if (best === undefined || !this.hasPermitFor(best)) return undefined;
    return this.isBehindOthers(best) ? undefined : best;
  }

  #isBefore(one: Share, other: Share): boolean {
    const more = one.active / one.weight - other.active / other.weight;
    if (more !== 0) return more < 0;
    const nowMs = this.#deps.clock.nowMs();
    return this.#dueInMs(one.bucket, nowMs) < this.#dueInMs(other.bucket, nowMs);
  }
}

/** Bucket slot: the weight of the client queued there. */
const WEIGHT = 2;
const WEIGHT_PARTS = 1_000;
/** Bucket slot: the second in which its last request began, or 0. */
const SEEN = 3;
const RECENT_S = 60;
/** Bucket slot: its next due time, as 32-bit milliseconds. */
const DUE = 4;
/**
 * Cost factor of long requests. Clients that use less than half of their share then go before those
 * that use all of it.
 */
const LONG_COUNTS = 2;
/**
 * A thread prefers its own clients for this long before it leaves a permit to another thread, which
 * has to poll for it.
 */
const ONE_THREAD_MS = 50;
const LONG_FRACTION_MAX = 0.5;
/**
 * With fewer permits, reserving one would cost too much. An adaptive limit is always at least
 * three.
 */
const RESERVE_FROM_LIMIT = 3;
const secondOf = (nowMs: number): number => Math.floor(nowMs / 1_000 + 1) | 0;

/** One client's share of the limiter. */
export class Share {
  readonly bucket: number;
  readonly weight: number;
  readonly #all: FairShares;
  readonly #slots: Slots;
  readonly #queue: (() => void)[] = [];

  constructor(all: FairShares, slots: Slots, bucket: number, weight: number) {
    this.#all = all;
    this.#slots = slots;
    this.bucket = bucket;
    this.weight = weight;
  }

  get active(): number {
    return this.#slots.read(this.bucket + ACTIVE);
  }
  /** Queued requests on all threads. */
  get waiting(): number {
    return this.#slots.read(this.bucket + WAITING);
  }

  /** Whether the next request can start without waiting. */
  get hasCapacity(): boolean {
    const all = this.#all;
    return this.#queue.length === 0 && all.hasPermitFor(this) && !all.isBehindOthers(this);
  }

  /**
   * Estimated wait of the next request: for the next free permit, and for the client's earlier
   * requests.
   */
  get expectedMs(): number {
    const { responseMs, limit } = this.#all;
    const atOnce = Math.max(this.active, this.#all.fairShareOf(this));
    return responseMs * (1 / (limit + 1) + this.waiting / atOnce);
  }

  /** Whether the queue has space for a request, and it can expect to start within `withinMs`. */
  mayWait(withinMs: number): boolean {
    if (this.waiting >= this.#all.config.queue) return false;
    // A permit may be released at any time, and a client without one gets it. If always rejected
    // immediately, that client would never get one.
    const isNext = this.waiting === 0 && this.active === 0;
    return (isNext && withinMs >= this.waitMs) || this.expectedMs <= withinMs;
  }

  get waitMs(): number {
    return this.#all.config.waitMs;
  }

  /**
   * Queues a request. `resume` is called once there is capacity, and must claim() or reserve() it
   * within that call or not at all.
   */
  wait(resume: () => void): void {
    this.#slots.write(this.bucket + WEIGHT, Math.round(this.weight * WEIGHT_PARTS));
    this.#queue.push(resume);
    this.#all.count(this.bucket, WAITING, 1);
    this.#all.entered(this);
  }

  leave(resume: () => void): void {
    const at = this.#queue.indexOf(resume);
    if (at < 0) return;
    this.#queue.splice(at, 1);
    this.#left();
  }

  #left(): void {
    this.#all.count(this.bucket, WAITING, -1);
    if (this.#queue.length === 0) this.#all.left(this);
  }

  startNext(): void {
    const resume = this.#queue.shift();
    if (resume === undefined) return;
    this.#left();
    resume();
  }

  /** Takes a permit for a request. */
  claim(): void {
    this.#all.seen(this.bucket);
    this.#all.count(this.bucket, ACTIVE, 1);
  }

  /** Holds a permit for a request that will claim() it later. Call unreserve() just before that. */
  reserve(): void {
    this.#all.count(this.bucket, ACTIVE, 1);
  }

  unreserve(): void {
    this.#all.count(this.bucket, ACTIVE, -1);
    this.#all.freed();
  }

  /** `hasResponse`: the request's response has begun. */
  release(sinceMs: number, hasResponse: boolean): void {
    this.#all.count(this.bucket, ACTIVE, -1);
    this.#all.recordUse(this, sinceMs, hasResponse);
    this.#all.freed();
  }
}
