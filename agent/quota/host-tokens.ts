// The main thread's part of mesh-wide rate limits: assigns the entries of the token table to keys,
// and serves the data threads' messages. Clients share the entries by DynamicQuota, so a client that
// invents keys cannot displace the keys of others.
import type { Timer } from "#agent/base/clock.ts";
import { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import { LeaderLink, type LinkDeps } from "./leader-link.ts";
import { hasLeases, Lease } from "./lease.ts";
import {
  type BucketName,
  OVERFLOW_KEY,
  type QuotaFromThread,
  type QuotaToThread,
} from "./messages.ts";
import { type LimitSettings, PrepaidBucket, type PrepaidDeps } from "./prepaid-bucket.ts";
import { TokenTable, tokenMemory } from "./token-table.ts";

const SWEEP_MS = 500;
/** This part of the table is reserved for each limit's unkeyed or overflow bucket. */
const RESERVED = 1 / 16;
/** Keys with a lease keep their entries for long, so they get only this part of the table. */
const LEASED = 1 / 8;
const LEASE_IDLE_MS = 3_600_000;
/** Renewals tell the leader what was spent, and shrink the leases of a budget that runs low. */
const RENEW_MS_MIN = 5_000;
const RENEW_GAP_MS = 20;

export interface HostTokensDeps extends LinkDeps {
  /** Converts a thread's key to the form that may leave the host. */
  publicKey(key: string): string;
}

export class HostTokens {
  readonly link: LeaderLink;
  readonly #deps: HostTokensDeps;
  readonly #bucketDeps: PrepaidDeps;
  readonly #buckets = new Map<string, PrepaidBucket>();
  readonly #byIndex: (PrepaidBucket | undefined)[] = [];
  readonly #freeIndexes: number[] = [];
  readonly #capacity: DynamicQuota;
  readonly #leaseCapacity: DynamicQuota;
  #leases = 0;
  #isLeasing = true;
  /** The threads that have received the table. */
  readonly #threads = new WeakSet<object>();
  #limits: ReadonlyMap<string, LimitSettings> = new Map();
  #sweeper: Timer | undefined;

  constructor(config: { readonly entriesMax?: number }, deps: HostTokensDeps) {
    const table = new TokenTable(tokenMemory(config.entriesMax));
    this.#deps = deps;
    this.#capacity = new DynamicQuota(Math.floor(table.entries * (1 - RESERVED)));
    this.#leaseCapacity = new DynamicQuota(Math.floor(table.entries * LEASED));
    this.link = new LeaderLink(deps);
    this.#bucketDeps = {
      ...deps,
      table,
      enqueue: (bucket) => this.link.enqueue(bucket),
      outageMs: () => this.link.outageMs,
      sinceOutageMs: () => this.link.sinceOutageMs,
    };
  }

  /** Sets this host's limits, by name. Without limits, no connection is open and no timer runs. */
  configure(limits: ReadonlyMap<string, LimitSettings>): void {
    this.#limits = limits;
    for (const [id, bucket] of this.#buckets) {
      const settings = limits.get(bucket.name.limit);
      if (settings === undefined) this.#release(id, bucket);
      else bucket.settings = settings;
    }
    if (limits.size > 0) this.link.start();
    else this.link.stop();
    // The first request may come during an outage.
    for (const [limit, settings] of limits)
      if (!settings.isKeyed && this.#isLeased(settings))
        this.#bucketOf({ limit, key: "", client: "" });
    this.#sweep();
  }

  /** Returns the leases, because this process will end. `isPending` shows the progress. */
  endLeases(): void {
    this.#isLeasing = false;
    this.#sweep();
  }

  /** True while tokens are on their way to or from a connected leader. */
  get isPending(): boolean {
    return !this.link.isDown && this.#buckets.values().some((bucket) => bucket.isPending);
  }

  /** `thread` identifies the sender, and `send` replies to it. */
  onMessage(message: QuotaFromThread, thread: object, send: (reply: QuotaToThread) => void): void {
    if (message.is === "low") {
      this.#byIndex[message.index]?.refill();
      return;
    }
    const bucket = this.#bucketOf(message.bucket);
    if (message.is === "charge") bucket?.charge(message.tokens);
    else if (bucket === undefined) send({ id: message.id, verdict: "unavailable" });
    else
      bucket.acquire((verdict) => {
        const memory = this.#threads.has(thread) ? undefined : this.#bucketDeps.table.memory;
        this.#threads.add(thread);
        // A thread must not cache the overflow bucket, because the key may get its own soon.
        const entry = bucket.name.key === OVERFLOW_KEY ? undefined : bucket.entry;
        send({ id: message.id, verdict, entry, memory });
      });
  }

  #bucketOf({ limit, key, client }: BucketName): PrepaidBucket | undefined {
    const id = `${limit} ${key}`;
    const known = this.#buckets.get(id);
    const settings = this.#limits.get(limit);
    if (known !== undefined || settings === undefined) return known;
    const isReserved = key === "" || key === OVERFLOW_KEY;
    if (!isReserved && !this.#capacity.hasCapacityFor(client, limit))
      return this.#bucketOf({ limit, key: OVERFLOW_KEY, client });
    const { table } = this.#bucketDeps;
    const index = this.#freeIndexes.pop() ?? this.#byIndex.length;
    if (index >= table.entries) return undefined;
    const name = isReserved
      ? { limit, key, client: "" }
      : { limit, key: this.#deps.publicKey(key), client };
    const bucket = new PrepaidBucket(
      { name, entry: table.reset(index), settings },
      this.#bucketDeps,
    );
    this.#capacity.take(name.client, 1, limit);
    this.#buckets.set(id, bucket);
    this.#byIndex[index] = bucket;
    this.#setLease(bucket, this.#wantsLease(bucket));
    this.#sweepSoon();
    return bucket;
  }

  #sweepSoon(): void {
    this.#sweeper ??= this.#deps.timers.after(SWEEP_MS, () => {
      this.#sweeper = undefined;
      if (this.#buckets.size > 0) this.#sweepSoon();
      this.#sweep();
    });
  }

  #sweep(): void {
    const renewMs = Math.max(RENEW_MS_MIN, this.#leases * RENEW_GAP_MS);
    for (const [id, bucket] of this.#buckets) {
      this.#setLease(bucket, this.#wantsLease(bucket));
      if (bucket.sweep(renewMs)) this.#release(id, bucket);
    }
  }

  #isLeased(settings: LimitSettings): boolean {
    return this.#isLeasing && !settings.failsOpen && hasLeases(settings);
  }

  #wantsLease(bucket: PrepaidBucket): boolean {
    const { name, settings, lease } = bucket;
    if (!this.#isLeased(settings) || name.key === OVERFLOW_KEY) return false;
    if (!settings.isKeyed) return name.key === "";
    if (lease !== undefined) return bucket.idleMs < LEASE_IDLE_MS || this.link.isDown;
    return (
      bucket.idleMs < LEASE_IDLE_MS && this.#leaseCapacity.hasCapacityFor(name.client, name.limit)
    );
  }

  #setLease(bucket: PrepaidBucket, isWanted: boolean): void {
    if (isWanted === (bucket.lease !== undefined)) return;
    const change = isWanted ? 1 : -1;
    bucket.lease = isWanted ? new Lease() : undefined;
    this.#leases += change;
    this.#leaseCapacity.take(bucket.name.client, change, bucket.name.limit);
  }

  #release(id: string, bucket: PrepaidBucket): void {
    this.#setLease(bucket, false);
    const { index } = bucket.entry;
    bucket.close();
    this.link.cancel(bucket);
    this.#bucketDeps.table.reset(index);
    this.#buckets.delete(id);
    this.#byIndex[index] = undefined;
    this.#freeIndexes.push(index);
    this.#capacity.take(bucket.name.client, -1, bucket.name.limit);
  }
}
