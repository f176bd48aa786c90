// A data thread's cache of issuer keys (JWKS). The main thread fetches them
// (agent/control/identity/jwks-refresher.ts) and sends them to all threads.
import { type PublicKey, parseKeySet } from "#agent/api/security/jwks.ts";
import type { KeySource } from "#agent/policy/jwt-rules.ts";

/** The keys of one URL. Sent to all threads after each refresh request and each change. */
export interface JwksUpdate {
  readonly url: string;
  /** Undefined: no fetch has succeeded. */
  readonly keys: readonly PublicKey[] | undefined;
}

let generations = 0;

/** Keys of one source. */
export class IssuerKeys {
  /** Undefined: no keys have arrived yet. */
  keys: readonly PublicKey[] | undefined;
  /** Counts key set changes. A token that was rejected for a missing key may pass after one. */
  changes = 0;
  /** Unique in the thread. Changes when a key is removed, which invalidates the verified tokens. */
  generation = ++generations;
  #waiting: (() => void)[] = [];

  constructor(keys?: readonly PublicKey[]) {
    this.keys = keys;
  }

  /** Calls `then` once after the next refresh, whether or not it succeeds. */
  onRefresh(then: () => void): void {
    this.#waiting.push(then);
  }

  update(keys: readonly PublicKey[] | undefined): void {
    if (keys !== undefined) this.#use(keys);
    for (const then of this.#waiting.splice(0)) then();
  }

  #use(keys: readonly PublicKey[]): void {
    const texts = (set: readonly PublicKey[]): string[] => set.map((key) => JSON.stringify(key));
    const [before, now] = [texts(this.keys ?? []), texts(keys)];
    const isLost = before.some((one) => !now.includes(one));
    if (!isLost && this.keys !== undefined && before.length === now.length) return;
    this.keys = keys;
    this.changes++;
    if (isLost) this.generation = ++generations;
  }
}

/** All key sources of one thread. */
export class JwksCache {
  readonly #byUrl = new Map<string, IssuerKeys>();
  readonly #inline = new Map<string, IssuerKeys>();
  readonly #requestKeys: (url: string) => void;

  /**
   * `requestKeys` requests fresh keys for a URL. Every request must be completed by a call to
   * update().
   */
  constructor(requestKeys: (url: string) => void) {
    this.#requestKeys = requestKeys;
  }

  of(source: KeySource): IssuerKeys {
    const bySource = source.is === "url" ? this.#byUrl : this.#inline;
    const name = source.is === "url" ? source.url : source.keySet;
    let found = bySource.get(name);
    if (found === undefined) {
      found = new IssuerKeys(source.is === "url" ? undefined : (parseKeySet(name) ?? []));
      bySource.set(name, found);
    }
    return found;
  }

  update(updates: readonly JwksUpdate[]): void {
    for (const { url, keys } of updates) this.of({ is: "url", url, timeoutMs: 0 }).update(keys);
  }

  /**
   * Resolves after the source was refreshed. Inline keys never change, so they resolve immediately.
   */
  async renew(source: KeySource): Promise<void> {
    if (source.is === "inline") return;
    const keys = this.of(source);
    await new Promise<void>((resolve) => {
      keys.onRefresh(resolve);
      this.#requestKeys(source.url);
    });
  }

  /** Drops all sources except these. */
  retain(sources: readonly KeySource[]): void {
    const urls = new Set(sources.map((one) => (one.is === "url" ? one.url : "")));
    const sets = new Set(sources.map((one) => (one.is === "inline" ? one.keySet : "")));
    for (const [url, keys] of this.#byUrl)
      if (!urls.has(url)) {
        this.#byUrl.delete(url);
        keys.update(undefined);
      }
    for (const set of this.#inline.keys()) if (!sets.has(set)) this.#inline.delete(set);
  }
}
