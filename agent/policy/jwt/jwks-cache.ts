// The issuers' keys as a data thread knows them. The main thread fetches them (agent/control/identity/jwks-refresher.ts) and tells all threads.
import { type PublicKey, parseKeySet } from "../../api/security/jwks.ts";
import type { KeySource } from "../jwt-rules.ts";

/** What all threads are told of one URL, each time somebody asked for news and each time it changed. */
export interface JwksUpdate {
  readonly url: string;
  /** Undefined: it never answered. */
  readonly keys: readonly PublicKey[] | undefined;
}

/** Keys of one source. */
export class IssuerKeys {
  /** Undefined: none came yet. */
  keys: readonly PublicKey[] | undefined;
  /** Counts changes: what was refused for want of a key may pass since. */
  changes = 0;
  /** Counts those by which a key went away: what it signed is not valid any more. */
  removals = 0;
  #waiting: (() => void)[] = [];

  constructor(keys?: readonly PublicKey[]) {
    this.keys = keys;
  }

  /** `then` is called when the source was asked again, whatever came of it. */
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
    if (isLost) this.removals++;
  }
}

/** All sources of one thread. */
export class JwksCache {
  readonly #byUrl = new Map<string, IssuerKeys>();
  readonly #inline = new Map<string, IssuerKeys>();
  readonly #requestKeys: (url: string) => void;

  /** `ask`: for keys of that URL, newer ones than are here. It is answered by hear(), always. */
  constructor(requestKeys: (url: string) => void) {
    this.#requestKeys = requestKeys;
  }

  of(source: KeySource): IssuerKeys {
    const [bySource, name] =
      source.is === "url" ? [this.#byUrl, source.url] : [this.#inline, source.keySet];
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

  /** Resolves when the source was asked again. Inline keys have no news. */
  async renew(source: KeySource): Promise<void> {
    if (source.is === "inline") return;
    const keys = this.of(source);
    await new Promise<void>((resolve) => {
      keys.onRefresh(resolve);
      this.#requestKeys(source.url);
    });
  }

  /** Only these are in use any more. */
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
