// The main thread's part of mesh-wide rate limits: assigns the entries of the token table to keys,
// and serves the data threads' messages. Clients share the entries by DynamicQuota, so a client that
// invents keys cannot displace the keys of others.
import type { Timer } from "../base/clock.ts";
import { DynamicQuota } from "../base/dynamic-quota.ts";
import { LeaderLink, type LinkDeps } from "./leader-link.ts";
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
  /** The threads that have received the table. */
  readonly #threads = new WeakSet<object>();
  #limits: ReadonlyMap<string, LimitSettings> = new Map();
  #sweeper: Timer | undefined;

  constructor(config: { readonly entriesMax?: number }, deps: HostTokensDeps) {
    const table = new TokenTable(tokenMemory(config.entriesMax));
    this.#deps = deps;
    this.#capacity = new DynamicQuota(Math.floor(table.entries * (1 - RESERVED)));
    this.link = new LeaderLink(deps);
    this.#bucketDeps = {
      ...deps,
      table,
      enqueue: (bucket) => this.link.enqueue(bucket),
      outageMs: () => this.link.outageMs,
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
    this.#sweepSoon();
    return bucket;
  }

  #sweepSoon(): void {
    this.#sweeper ??= this.#deps.timers.after(SWEEP_MS, () => {
      this.#sweeper = undefined;
      for (const [id, bucket] of this.#buckets) if (bucket.sweep()) this.#release(id, bucket);
      if (this.#buckets.size > 0) this.#sweepSoon();
    });
  }

  #release(id: string, bucket: PrepaidBucket): void {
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
