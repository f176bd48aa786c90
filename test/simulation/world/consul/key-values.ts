// The simulated Consul's keys, locks and transactions. A write takes the index of its Raft entry.
// See https://developer.hashicorp.com/consul/api-docs/kv and /txn.
import type { Clock } from "#agent/base/clock.ts";
import { type Reply, requireKnown, success, unsupported } from "./reply.ts";

const OPERATIONS_MAX = 64;

interface Entry {
  readonly Key: string;
  /** Base64. Null if empty. */
  readonly Value: string | null;
  readonly Flags: 0;
  readonly LockIndex: number;
  readonly Session: string | undefined;
  readonly CreateIndex: number;
  readonly ModifyIndex: number;
}

interface Operation {
  readonly KV: { Verb: string; Key: string; Value?: string; Index?: number };
}

export class KeyValues {
  readonly #clock: Clock;
  #entries = new Map<string, Entry>();
  /** The end of each lock delay, by key. */
  readonly #delayedUntilMs = new Map<string, number>();
  /** The index of the last change to any key. */
  #index = 1;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  get(key: string): Reply {
    const entry = this.#entries.get(key);
    if (entry === undefined) return { status: 404, index: this.#index };
    return { ...success([entry]), index: entry.ModifyIndex };
  }

  list(prefix: string, form: "keys" | "entries"): Reply {
    const entries = this.#below(prefix);
    if (entries.length === 0) return { status: 404 };
    return success(form === "keys" ? entries.map(({ Key }) => Key) : entries);
  }

  /** `value` is base64. A write that changes nothing keeps the key's index. */
  set(index: number, key: string, value: string, lock?: Pick<Entry, "Session" | "LockIndex">) {
    const old = this.#entries.get(key);
    const { Session, LockIndex } = lock ?? { Session: old?.Session, LockIndex: 0 };
    const Value = value || null;
    if (old?.Value === Value && old.Session === Session && old.LockIndex === LockIndex) return old;
    const indexes = { CreateIndex: old?.CreateIndex ?? index, ModifyIndex: index };
    const entry: Entry = { Key: key, Value, Flags: 0, LockIndex, Session, ...indexes };
    this.#entries.set(key, entry);
    this.#index = index;
    return entry;
  }

  isLockDelayed(key: string): boolean {
    return this.#clock.nowMs() < (this.#delayedUntilMs.get(key) ?? Number.NEGATIVE_INFINITY);
  }

  clearLockDelays(): void {
    this.#delayedUntilMs.clear();
  }

  /** False: another session holds the lock. */
  acquire(index: number, key: string, value: string, session: string): boolean {
    const old = this.#entries.get(key);
    if ((old?.Session ?? session) !== session) return false;
    const LockIndex = (old?.LockIndex ?? 0) + (old?.Session === session ? 0 : 1);
    this.set(index, key, value, { Session: session, LockIndex });
    return true;
  }

  deleteLockedBy(index: number, session: string, lockDelayMs: number): void {
    for (const key of this.#delayedUntilMs.keys())
      if (!this.isLockDelayed(key)) this.#delayedUntilMs.delete(key);
    for (const { Key, Session } of this.#entries.values()) {
      if (Session !== session) continue;
      this.#delete(index, Key);
      this.#delayedUntilMs.set(Key, this.#clock.nowMs() + lockDelayMs);
    }
  }

  transact(index: number, operations: readonly Operation[]): Reply {
    if (operations.length > OPERATIONS_MAX) {
      const text = `Transaction contains too many operations (${operations.length} > ${OPERATIONS_MAX})`;
      return { status: 413, text };
    }
    const before = { entries: new Map(this.#entries), index: this.#index };
    const results: Entry[] = [];
    const errors: object[] = [];
    for (const [OpIndex, operation] of operations.entries()) {
      requireKnown(operation, "KV");
      requireKnown(operation.KV, "Verb", "Key", "Value", "Index");
      const { Verb, Key, Value = "", Index = 0 } = operation.KV;
      if (Verb === "get-tree") results.push(...this.#below(Key));
      else if (Verb === "delete") this.#delete(index, Key);
      else if (Verb !== "set" && Verb !== "cas") unsupported(`the verb ${Verb}`);
      else if (Verb === "cas" && Index !== (this.#entries.get(Key)?.ModifyIndex ?? 0))
        errors.push({ OpIndex, What: `failed to set key "${Key}", index is stale` });
      else results.push({ ...this.set(index, Key, Value), Value: null });
    }
    if (errors.length === 0)
      return success({ Results: results.map((KV) => ({ KV })), Errors: null });
    this.#entries = before.entries;
    this.#index = before.index;
    return { status: 409, json: { Results: null, Errors: errors } };
  }

  #delete(index: number, key: string): void {
    if (this.#entries.delete(key)) this.#index = index;
  }

  #below(prefix: string): Entry[] {
    const entries = [...this.#entries.values()].filter(({ Key }) => Key.startsWith(prefix));
    return entries.sort((a, b) => (a.Key < b.Key ? -1 : 1));
  }
}
