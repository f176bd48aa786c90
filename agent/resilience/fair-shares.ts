// Max-min fairness among the callers of one workload, over all threads of the agent. Requests pass at once while the workload has capacity left.
// Otherwise they queue, and the caller with the fewest requests under way for its weight goes next; of several, the one whose turn was due first.
// A greedy caller only makes its own queue longer.
//
// The threads count in shared slots, without locks: one block for the workload, one for each place. Callers are hashed to places, and two callers
// in one place share its part. Two threads can see the same free capacity at once, so a limit can be exceeded by one request for each further thread.
import type { Clock, Timer, Timers } from "../base/clock.ts";
import type { Slots } from "../base/slots.ts";
import type { AdaptiveLimit } from "./adaptive-limit.ts";

/** Slots of a workload's block. */
const ACTIVE = 0;
const WAITING = 1;
/** Other threads do not tell this one when they free capacity, so it polls. */
const POLL_EVERY_MS = 16;
/** Weight of the newest sample in the moving average of answer times. */
const NEWEST = 0.1;
/** How long it takes to learn whether long requests have the places, if these are all taken. */
const LEARN_MS = 5_000;

export interface ShareConfig {
  /** Requests under way at once. */
  readonly limit: number | AdaptiveLimit;
  /** Requests of one caller that may wait. */
  readonly queue: number;
  /** A request that would wait for longer is refused at once. */
  readonly waitMs: number;
  /** First slot of the workload's block, and of each place's. */
  readonly slot: number;
  readonly buckets: readonly number[];
}

export interface ShareDeps {
  readonly clock: Pick<Clock, "nowMs">;
  readonly slots: Slots;
  readonly timers: Timers;
  /** Runs the task after the current events, since a request can end in the middle of one. */
  soon(task: () => void): void;
  /** The same on all threads, and not to be chosen by callers. */
  hashOf(caller: string): number;
}

/** Of one workload, in one thread. */
export class FairShares {
  readonly config: ShareConfig;
  readonly #deps: ShareDeps;
  /** Callers with queued requests in this thread. */
  readonly #waiting = new Set<Share>();
  #pollTimer: Timer | undefined;
  #servesSoon = false;
  /** Milliseconds until an answer begins; 0: none was measured. */
  responseMs = 0;
  /** Which part of the places' time went to requests that kept a place for longer than others may wait. */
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

  /** All callers together. */
  get active(): number {
    return this.#deps.slots.read(this.config.slot + ACTIVE);
  }

  /** Another queued caller goes first. */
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

  /** From now until its next turn is due. Callers that did not come lately are first. */
  #dueInMs(bucket: number, nowMs: number): number {
    if (!this.#isRecent(bucket, nowMs)) return Number.NEGATIVE_INFINITY;
    return (this.#deps.slots.read(bucket + DUE) - Math.floor(nowMs)) | 0;
  }

  #isRecent(bucket: number, nowMs: number): boolean {
    const seen = this.#deps.slots.read(bucket + SEEN);
    return seen !== 0 && ((secondOf(nowMs) - seen) | 0) < RECENT_S;
  }

  /** The weight of the caller that queued there last, in any thread. */
  #weightAt(bucket: number): number {
    return (this.#deps.slots.read(bucket + WEIGHT) || WEIGHT_PARTS) / WEIGHT_PARTS;
  }

  /** Requests that it may have under way while all want more than there is. `isThere`: whether the caller at that place is one of them. */
  fairShareOf(share: Share, isCompeting = (bucket: number) => this.#isBusy(bucket)): number {
    let others = this.#reservesPermit ? 1 : 0;
    for (const bucket of this.config.buckets)
      if (bucket !== share.bucket && isCompeting(bucket)) others += this.#weightAt(bucket);
    return (this.limit * share.weight) / (share.weight + others);
  }

  #isBusy(bucket: number): boolean {
    const { slots } = this.#deps;
    return slots.read(bucket + ACTIVE) + slots.read(bucket + WAITING) > 0;
  }

  /** Long requests have most places. A caller that comes anew could not wait until they give one back, so one more caller is counted. */
  get #reservesPermit(): boolean {
    return this.#longFraction > LONG_FRACTION_MAX && this.limit >= RESERVE_FROM_LIMIT;
  }

  /** For a request of that caller. The last place is only for callers that have less than their part beside all who called lately. Where requests are long,
   *  the parts leave it free: else several greedy callers would have every place when another comes. */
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

  /** The caller had a place since then. Its next turn is due when that was its part of the time. */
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

  /** A request is over. */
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
      if (this.#waiting.delete(next)) this.#waiting.add(next); // a caller's ports take turns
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

/** A slot of each place: the weight of who waits there. */
const WEIGHT = 2;
const WEIGHT_PARTS = 1_000;
/** Another: the second in which its last request began; 0: none did. */
const SEEN = 3;
const RECENT_S = 60;
/** Another: when its next turn is due, in milliseconds, 32 bits. */
const DUE = 4;
/** Long requests count so many times: callers that use less than half of their part then go before those that use all of it. */
const LONG_COUNTS = 2;
/** A thread serves its own callers for so long before it leaves a place to another thread's, since that one has to poll for it. */
const ONE_THREAD_MS = 50;
const LONG_FRACTION_MAX = 0.5;
/** With fewer places one that stays empty would cost too much. A limit that is measured has three at least. */
const RESERVE_FROM_LIMIT = 3;
const secondOf = (nowMs: number): number => Math.floor(nowMs / 1_000 + 1) | 0;

/** Of one caller. */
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
  /** In all threads. */
  get waiting(): number {
    return this.#slots.read(this.bucket + WAITING);
  }

  /** The next request need not wait. */
  get hasCapacity(): boolean {
    const all = this.#all;
    return this.#queue.length === 0 && all.hasPermitFor(this) && !all.isBehindOthers(this);
  }

  /** How long the next request would wait, as far as that can be known: for the place that is free next, and for its caller's requests before it. */
  get expectedMs(): number {
    const { responseMs, limit } = this.#all;
    const atOnce = Math.max(this.active, this.#all.fairShareOf(this));
    return responseMs * (1 / (limit + 1) + this.waiting / atOnce);
  }

  /** Whether there is a place in the queue for a request that waits for so long at most, and hope for it. */
  mayWait(withinMs: number): boolean {
    if (this.waiting >= this.#all.config.queue) return false;
    // The next place may be free at any time, and a caller that has none gets it. Refused at once it would never get one.
    const isNext = this.waiting === 0 && this.active === 0;
    return (isNext && withinMs >= this.waitMs) || this.expectedMs <= withinMs;
  }

  get waitMs(): number {
    return this.#all.config.waitMs;
  }

  /** `goOn` is called once there is room, and claims it within that call, or never. */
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

  /** A request is under way. */
  claim(): void {
    this.#all.seen(this.bucket);
    this.#all.count(this.bucket, ACTIVE, 1);
  }

  /** `isAnswered`: its answer has begun. */
  release(sinceMs: number, hasResponse: boolean): void {
    this.#all.count(this.bucket, ACTIVE, -1);
    this.#all.recordUse(this, sinceMs, hasResponse);
    this.#all.freed();
  }
}
