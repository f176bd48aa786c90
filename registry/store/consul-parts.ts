// Stores pages and long audit records in Consul. Each part is written once, verified by hash on
// read, and removed when it is no longer referenced.

import { forEachConcurrently } from "#agent/base/for-each-concurrently.ts";
import { ConsulFailure } from "#agent/io/consul/failure.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { type ConsulClient, TRANSACTION_OPERATIONS_MAX } from "#registry/consul/client.ts";
import {
  type Bucket,
  type Head,
  numberOf,
  type PartName,
  partsOf,
  readBucket,
} from "./consul-pages.ts";
import { StoreUnavailable } from "./store.ts";

/** Parts that are read or written concurrently. */
export const PARTS_AT_ONCE = 16;

export type PartKind = "page" | "audit-part";

export class ConsulParts {
  readonly #prefix: string;
  readonly #consul: ConsulClient;

  constructor(prefix: string, consul: ConsulClient) {
    this.#prefix = prefix;
    this.#consul = consul;
  }

  /** Splits and writes a text. `name` must never have been used before. */
  async write(kind: PartKind, name: string, text: string): Promise<readonly PartName[]> {
    const parts = [...partsOf(text)].map((part, i) => ({
      part,
      named: { name: `${name}-${i}`, sha256: sha256Hex(part) },
    }));
    await forEachConcurrently(PARTS_AT_ONCE, parts, ({ part, named }) =>
      this.#consul.putKey(this.#key(kind, named.name), part),
    );
    return parts.map(({ named }) => named);
  }

  /** Undefined: a part is missing or does not match its hash. */
  async read(kind: PartKind, parts: readonly PartName[]): Promise<string | undefined> {
    const texts = new Map<string, string>();
    await forEachConcurrently(PARTS_AT_ONCE, parts, async ({ name, sha256 }) => {
      const { value } = await this.#consul.getKey(this.#key(kind, name));
      if (value !== undefined && sha256Hex(value.value) === sha256) texts.set(name, value.value);
    });
    if (texts.size !== parts.length) return undefined;
    return parts.map(({ name }) => texts.get(name) ?? "").join("");
  }

  /** Like read() for each list, with PARTS_AT_ONCE parts per request. */
  async readEach(
    kind: PartKind,
    lists: readonly (readonly PartName[])[],
  ): Promise<(string | undefined)[]> {
    const keys = lists.flat().map(({ name }) => this.#key(kind, name));
    const texts = new Map<string, string>();
    for (let from = 0; from < keys.length; from += PARTS_AT_ONCE)
      for (const [key, text] of await this.#consul.getKeys(keys.slice(from, from + PARTS_AT_ONCE)))
        texts.set(key, text);
    return lists.map((parts) => {
      const found = parts.flatMap(({ name, sha256 }) => {
        const text = texts.get(this.#key(kind, name));
        return text !== undefined && sha256Hex(text) === sha256 ? text : [];
      });
      return found.length === parts.length ? found.join("") : undefined;
    });
  }

  /** Loads all buckets of a head, reusing those unchanged since `before`. Undefined: see read(). */
  async buckets(
    head: Head,
    before: Head,
    known: ReadonlyMap<number, Bucket>,
  ): Promise<ReadonlyMap<number, Bucket> | undefined> {
    const buckets = new Map<number, Bucket>();
    let isWhole = true;
    await forEachConcurrently(PARTS_AT_ONCE, Object.entries(head.pages), async ([text, parts]) => {
      const number = Number(text);
      const cached = known.get(number);
      if (cached !== undefined && namesOf(before.pages[text]) === namesOf(parts)) {
        buckets.set(number, cached);
        return;
      }
      const page = await this.read("page", parts);
      if (page === undefined) isWhole = false;
      else buckets.set(number, readBucket(page, cached));
    });
    return isWhole ? buckets : undefined;
  }

  async remove(kind: PartKind, names: readonly string[]): Promise<void> {
    for (let from = 0; from < names.length; from += TRANSACTION_OPERATIONS_MAX) {
      const some = names.slice(from, from + TRANSACTION_OPERATIONS_MAX);
      await this.#consul.transact(
        some.map((name) => ({ verb: "delete", key: this.#key(kind, name) })),
      );
    }
  }

  /**
   * Removes pages left by crashed writers: those that `head` does not reference although it has
   * reached their sequence. `head` must be read before the keys are listed. An incomplete list only
   * leaves more for the next sweep.
   */
  async sweep(head: Head): Promise<void> {
    const named = new Set(Object.values(head.pages).flatMap((parts) => parts.map((p) => p.name)));
    const found = await this.names("page");
    await this.remove(
      "page",
      found.filter((name) => numberOf(name) <= head.sequence && !named.has(name)),
    );
  }

  async names(kind: PartKind): Promise<readonly string[]> {
    const keyPrefix = this.#key(kind, "");
    return (await this.#consul.keysBelow(keyPrefix)).map((key) => key.slice(keyPrefix.length));
  }

  #key(kind: PartKind, name: string): string {
    return `${this.#prefix}/${kind}/${name}`;
  }
}

const namesOf = (parts: readonly PartName[] | undefined): string =>
  (parts ?? []).map(({ name }) => name).join(" ");

/**
 * Converts a ConsulFailure to StoreUnavailable, adding its consequence for the caller and retaining
 * the hint.
 */
export async function withStoreErrors<T>(work: Promise<T>, meaning: string): Promise<T> {
  try {
    return await work;
  } catch (cause) {
    if (!(cause instanceof ConsulFailure)) throw cause;
    throw new StoreUnavailable(`${cause.message}: ${meaning}`, cause.hint, cause);
  }
}
