// A data thread's access to its host's prepaid tokens. It decides from shared memory where it can,
// and otherwise asks the main thread (host-tokens.ts).
import type { BucketName, EntryRef, QuotaFromThread, QuotaToThread, Verdict } from "./messages.ts";
import { TokenTable, tokenMemory } from "./token-table.ts";

/** At this many cached keys the cache is cleared. A missing key costs one message. */
const CACHED_KEYS_MAX = 32_768;

/** Returns false if the request is gone. Its token is then refunded. */
type OnVerdict = (verdict: Verdict) => boolean;

export class ThreadTokens {
  readonly #send: (message: QuotaFromThread) => void;
  #table = new TokenTable(tokenMemory(0));
  /** By limit and key. */
  readonly #entries = new Map<string, Map<string, EntryRef>>();
  #cachedKeys = 0;
  /** The main thread replies to each within the limit's timeout. */
  readonly #pending = new Map<number, readonly [BucketName, OnVerdict]>();
  #nextId = 0;

  constructor(send: (message: QuotaFromThread) => void) {
    this.#send = send;
  }

  /** Takes one token. Undefined: the host cannot decide, so the request needs acquire(). */
  take(limit: string, key: string): Verdict | undefined {
    const entry = this.#find(limit, key);
    const verdict = entry && this.#table.decide(entry);
    if (entry !== undefined && verdict !== undefined) this.#noteDemand(entry, 1);
    return verdict;
  }

  acquire(bucket: BucketName, onVerdict: OnVerdict): void {
    const id = this.#nextId++;
    this.#pending.set(id, [bucket, onVerdict]);
    this.#send({ is: "acquire", id, bucket });
  }

  /** Takes tokens for an admitted request. The host owes those that it lacks. Negative: a refund. */
  charge(bucket: BucketName, tokens: number): void {
    const entry = tokens > 0 ? this.#find(bucket.limit, bucket.key) : undefined;
    const taken = entry === undefined ? 0 : this.#table.take(entry, tokens);
    if (taken !== tokens) this.#send({ is: "charge", bucket, tokens: tokens - taken });
    if (entry !== undefined) this.#noteDemand(entry, taken);
  }

  /** An estimate, from the leader's last response. Undefined: the key is not in use. */
  remaining(limit: string, key: string): number | undefined {
    const entry = this.#find(limit, key);
    return entry && this.#table.remaining(entry);
  }

  retrySeconds(limit: string, key: string): number {
    const entry = this.#find(limit, key);
    return entry === undefined ? 1 : this.#table.retrySeconds(entry);
  }

  onMessage({ id, verdict, entry, memory }: QuotaToThread): void {
    if (memory !== undefined) this.#table = new TokenTable(memory);
    const pending = this.#pending.get(id);
    if (pending === undefined) return;
    this.#pending.delete(id);
    const [bucket, onVerdict] = pending;
    if (entry !== undefined) this.#cache(bucket, entry);
    if (!onVerdict(verdict) && verdict === "granted") this.charge(bucket, -1);
  }

  #noteDemand(entry: EntryRef, tokens: number): void {
    this.#table.count(entry, "demand", tokens);
    if (this.#table.claimRefill(entry)) this.#send({ is: "low", index: entry.index });
  }

  #find(limit: string, key: string): EntryRef | undefined {
    const entry = this.#entries.get(limit)?.get(key);
    return entry !== undefined && this.#table.isCurrent(entry) ? entry : undefined;
  }

  #cache({ limit, key }: BucketName, entry: EntryRef): void {
    if (this.#cachedKeys >= CACHED_KEYS_MAX) {
      this.#entries.clear();
      this.#cachedKeys = 0;
    }
    const keys = this.#entries.get(limit) ?? new Map<string, EntryRef>();
    if (!keys.has(key)) this.#cachedKeys++;
    this.#entries.set(limit, keys.set(key, entry));
  }
}
