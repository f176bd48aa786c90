// The leader's limits and buckets, and their stored form: a list of limits and a log of segments.
// Each write appends one segment with the changed buckets, and deletes the segments that it replaces.

import { MESH_LIMITS_MAX } from "#agent/api/schema/constants.ts";
import { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import { OVERFLOW_KEY } from "#agent/quota/messages.ts";
import { Bucket, EPSILON } from "./bucket.ts";
import { Limit, type Rate, type StoredLimit, unstoredMax } from "./limit.ts";

const KEYS_MAX = 100_000;
/** A deleted limit keeps its use this long, so that deleting and applying it resets nothing. */
const DELETED_MS = 600_000;
/** With the list of limits, a segment must fit into one Consul transaction of 512 KB. */
const SEGMENT_ROWS_MAX = 400;
/** Above this count, each write also absorbs the smallest segments. */
const SEGMENTS_MIN = 16;
const REMOVED_SEGMENTS_MAX = 32;

type Row = readonly [serial: number, key: string, fullAt: number, leased?: number];

export interface StoredLedger {
  readonly limits: readonly StoredLimit[];
  /** The next number for a limit or a segment. */
  readonly serial: number;
}

export interface LedgerWrite {
  readonly ledger: StoredLedger;
  readonly put: readonly [id: number, text: string] | undefined;
  readonly remove: readonly number[];
  onStored(): void;
}

interface Entry {
  readonly bucket: Bucket;
  /** The host and limit that the key counts against. */
  readonly owner: string;
  segment?: Set<Entry>;
}

export class Ledger {
  readonly #limits = new Map<string, Limit>();
  readonly #entries = new Map<string, Entry>();
  /** The entries whose latest row each segment has. */
  readonly #segments = new Map<number, Set<Entry>>();
  readonly #dirty = new Set<Entry>();
  readonly #capacity: DynamicQuota;
  #serial = 0;

  constructor(keysMax = KEYS_MAX) {
    this.#capacity = new DynamicQuota(keysMax);
  }

  /** Loads an earlier leader's state, which is at least `ageMs` old. That leader grants no more. */
  recover(
    stored: StoredLedger,
    segments: ReadonlyMap<number, string>,
    ageMs: number,
    nowMs: number,
  ): void {
    this.#serial = stored.serial;
    const bySerial = new Map<number, Limit>();
    for (const one of stored.limits) {
      const limit = new Limit(one, nowMs - ageMs);
      limit.storedRate = limit.rate;
      limit.unknownFullAt = limit.refilled(nowMs) + unstoredMax(limit.rate);
      this.#limits.set(limit.name, limit);
      bySerial.set(limit.serial, limit);
    }
    for (const [id, text] of [...segments].sort(([a], [b]) => a - b)) {
      const segment = new Set<Entry>();
      this.#segments.set(id, segment);
      for (const [serial, key, fullAt, leased = 0] of JSON.parse(text) as Row[]) {
        const limit = bySerial.get(serial);
        const known = limit && this.#entries.get(idOf(limit, key));
        if (limit === undefined || (!known && fullAt <= limit.refilled(nowMs))) continue;
        const entry = known ?? this.#add(limit, key, "");
        entry.bucket.fullAt = Math.max(limit.unknownFullAt, fullAt + unstoredMax(limit.rate));
        entry.bucket.unassigned = leased;
        noteStored(entry, fullAt, segment);
      }
    }
  }

  /** `rates` has at most MESH_LIMITS_MAX limits. */
  configure(rates: ReadonlyMap<string, Rate>, nowMs: number): void {
    for (const [name, rate] of rates) {
      const { tokensPerMs, burst } = rate;
      const limit =
        this.#limits.get(name) ??
        new Limit({ name, serial: this.#serial++, refilled: 0, tokensPerMs, burst }, nowMs);
      this.#limits.set(name, limit);
      if (limit.setRate(rate, nowMs))
        for (const bucket of this.buckets())
          if (bucket.limit === limit) this.noteUse(bucket, nowMs);
    }
    this.#noteDeleted(rates, nowMs);
  }

  #noteDeleted(rates: ReadonlyMap<string, Rate>, nowMs: number): void {
    for (const [name, limit] of this.#limits) {
      limit.deletedAtMs = rates.has(name) ? undefined : (limit.deletedAtMs ?? nowMs);
      if (!rates.has(name) && this.#limits.size > MESH_LIMITS_MAX) this.#limits.delete(name);
    }
  }

  /** Returns the limit's overflow bucket if `host` may create no more keys. */
  bucket(name: string, key: string, host: string): Bucket | undefined {
    const limit = this.#limits.get(name);
    if (limit === undefined) return undefined;
    const known = this.#entries.get(idOf(limit, key));
    if (known !== undefined) return known.bucket;
    const owner = `${host} ${limit.serial}`;
    return key === "" ||
      key === OVERFLOW_KEY ||
      this.#capacity.hasCapacityFor(owner, limit.namespace)
      ? this.#add(limit, key, owner).bucket
      : this.bucket(name, OVERFLOW_KEY, host);
  }

  *buckets(): Iterable<Bucket> {
    for (const { bucket } of this.#entries.values()) if (this.#isLive(bucket)) yield bucket;
  }

  /** Schedules a write early enough that most grants need not wait for it. */
  noteUse(bucket: Bucket, nowMs: number): void {
    const allowed = unstoredMax(bucket.limit.rate);
    if (allowed === bucket.limit.rate.burst) return;
    // A returned lease lowers the stored use. Grants rely on the lower value from now on.
    if (bucket.storedFullAt - bucket.fullAt > allowed) bucket.storedFullAt = bucket.fullAt;
    else if (unstored(bucket, bucket.fullAt, nowMs) <= allowed / 2) return;
    const entry = this.#entries.get(idOf(bucket.limit, bucket.key));
    if (entry !== undefined) this.#dirty.add(entry);
  }

  /** True if the next leader would count the bucket's use up to `fullAt`. */
  isDurable(bucket: Bucket, fullAt: number, nowMs: number): boolean {
    const { isStored, rate } = bucket.limit;
    const allowed = unstoredMax(rate);
    return (
      isStored &&
      (allowed === rate.burst ||
        unstored(bucket, Math.min(fullAt, bucket.fullAt), nowMs) <= allowed)
    );
  }

  get isDirty(): boolean {
    return this.#dirty.size > 0 || this.#limits.values().some((limit) => !limit.isStored);
  }

  /** Only one write may be in progress. A failed write needs no cleanup. */
  prepareWrite(nowMs: number): LedgerWrite {
    const entries = new Set(this.#dirty.values().take(SEGMENT_ROWS_MAX / 2));
    const remove: number[] = [];
    for (const [id, live] of [...this.#segments].sort(([, a], [, b]) => a.size - b.size)) {
      const isCompact = entries.size === 0 || this.#segments.size - remove.length < SEGMENTS_MIN;
      if (live.size > 0 && (isCompact || entries.size + live.size > SEGMENT_ROWS_MAX)) break;
      for (const entry of live) entries.add(entry);
      if (remove.push(id) === REMOVED_SEGMENTS_MAX) break;
    }
    // Grants during the write rely on `storedFullAt`, so nothing lower is written.
    const written = [...entries].map(
      (entry) => [entry, Math.max(entry.bucket.fullAt, entry.bucket.storedFullAt)] as const,
    );
    const rows = written.map(([{ bucket }, fullAt]): Row => {
      const row = [bucket.limit.serial, bucket.key, fullAt] as const;
      const leased = bucket.leased + bucket.unassigned;
      return leased === 0 ? row : [...row, leased];
    });
    const put = rows.length === 0 ? undefined : ([this.#serial++, JSON.stringify(rows)] as const);
    const rates = [...this.#limits.values()].map((limit) => [limit, limit.rate] as const);
    return {
      ledger: { limits: rates.map(([limit]) => limit.toStored(nowMs)), serial: this.#serial },
      put,
      remove,
      onStored: () => {
        const segment = new Set<Entry>();
        for (const [limit, rate] of rates) limit.storedRate = rate;
        for (const id of remove) this.#segments.delete(id);
        if (put !== undefined) this.#segments.set(put[0], segment);
        for (const [entry, fullAt] of written) {
          noteStored(entry, fullAt, segment);
          this.#dirty.delete(entry);
          this.noteUse(entry.bucket, nowMs);
        }
      },
    };
  }

  /** Drops full buckets and deleted limits. Do not call it during a write. */
  sweep(nowMs: number): void {
    for (const [name, { deletedAtMs = nowMs }] of this.#limits)
      if (nowMs - deletedAtMs > DELETED_MS) this.#limits.delete(name);
    for (const [id, entry] of this.#entries) {
      if (this.#isLive(entry.bucket) && !entry.bucket.sweep(nowMs)) continue;
      this.#entries.delete(id);
      this.#dirty.delete(entry);
      entry.segment?.delete(entry);
      this.#capacity.take(entry.owner, -1, entry.bucket.limit.namespace);
    }
  }

  #isLive({ limit }: Bucket): boolean {
    return this.#limits.get(limit.name) === limit;
  }

  #add(limit: Limit, key: string, owner: string): Entry {
    const entry = { bucket: new Bucket(limit, key), owner };
    this.#entries.set(idOf(limit, key), entry);
    this.#capacity.take(owner, 1, limit.namespace);
    return entry;
  }
}

const idOf = (limit: Limit, key: string): string => `${limit.serial} ${key}`;

const unstored = (bucket: Bucket, fullAt: number, nowMs: number): number =>
  fullAt - Math.max(bucket.storedFullAt, bucket.limit.refilled(nowMs)) - EPSILON;

function noteStored(entry: Entry, fullAt: number, segment: Set<Entry>): void {
  entry.bucket.storedFullAt = fullAt;
  entry.segment?.delete(entry);
  entry.segment = segment.add(entry);
}
