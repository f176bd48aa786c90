// The state that all buckets of one mesh-wide limit share. Buckets measure time in refilled tokens,
// so an edit of the rate keeps every key's use, and touches no bucket.

/** The store may lag by the refill of this time, or by this part of the burst if that is more. */
const UNSTORED_MS = 10_000;
const UNSTORED_PART = 1e-4;

export interface Rate {
  readonly tokensPerMs: number;
  readonly burst: number;
}

export interface StoredLimit extends Rate {
  readonly name: string;
  /** Distinguishes the limit from deleted ones of the same name. */
  readonly serial: number;
  readonly refilled: number;
}

/**
 * The tokens per key that a leader may grant beyond the stored use. The next leader assumes that
 * every key has used them. A bucket that refills within UNSTORED_MS is therefore never stored.
 */
export const unstoredMax = ({ tokensPerMs, burst }: Rate): number =>
  Math.min(burst, Math.floor(Math.max(tokensPerMs * UNSTORED_MS, burst * UNSTORED_PART)));

export class Limit {
  readonly name: string;
  readonly serial: number;
  rate: Rate;
  /** The rate that the store has. Undefined: the store does not know this limit yet. */
  storedRate: Rate | undefined;
  /** Bucket.fullAt of a key that the leader has no record of. */
  unknownFullAt = 0;
  /** When the limit's policy was deleted. */
  deletedAtMs: number | undefined;
  #refilled: number;
  #refilledAtMs: number;

  constructor({ name, serial, refilled, ...rate }: StoredLimit, nowMs: number) {
    this.name = name;
    this.serial = serial;
    this.rate = rate;
    this.#refilled = refilled;
    this.#refilledAtMs = nowMs;
  }

  get namespace(): string {
    return this.name.slice(0, this.name.indexOf("/"));
  }

  get isStored(): boolean {
    return this.storedRate === this.rate;
  }

  /** The tokens that each bucket has gained since the limit was created. */
  refilled(nowMs: number): number {
    return this.#refilled + (nowMs - this.#refilledAtMs) * this.rate.tokensPerMs;
  }

  /** Returns true if the rate has changed. */
  setRate({ tokensPerMs, burst }: Rate, nowMs: number): boolean {
    if (tokensPerMs === this.rate.tokensPerMs && burst === this.rate.burst) return false;
    this.#refilled = this.refilled(nowMs);
    this.#refilledAtMs = nowMs;
    this.rate = { tokensPerMs, burst };
    return true;
  }

  toStored(nowMs: number): StoredLimit {
    return { name: this.name, serial: this.serial, refilled: this.refilled(nowMs), ...this.rate };
  }
}
