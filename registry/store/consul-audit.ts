// Who did what, one record a version, written in the transaction that makes the version. A long one (an apply of thousands of
// documents) lies in parts of its own, written before; the record then names them.
// An operator's record has a copy under a second prefix, which churn of hosts and tasks cannot evict. Older servers ignore the copies.
import * as z from "zod";
import type { ConsulClient, KvOperation } from "../consul/client.ts";
import { readAuditLine } from "./audit-line.ts";
import { numberOf, type PartName, padded, parseJson } from "./consul-pages.ts";
import type { ConsulParts } from "./consul-parts.ts";
import { isRoutine } from "./routine-records.ts";
import type { Sealer } from "./seal.ts";
import type { AuditRecord, AuditSpan } from "./store.ts";

/** Older versions' records are dropped, so that Consul's data stays bounded. The same number of operators' records is kept beside them. */
export const AUDIT_VERSIONS_MAX = 2_000;
/** With its copy and the head it must fit one transaction. */
const INLINE_CHARS_MAX = 32_768;
/** Every so many copies, a write also deletes the oldest ones. A transaction holds 64 operations. */
const TRIM_EVERY = 32;
const TRIMMED_MAX = 48;
const AT_ONCE = 32;

export interface AuditEntry {
  readonly version: number;
  readonly who: string;
  readonly what: readonly string[];
  readonly atMs: number;
}

const entryShape = z.strictObject({
  version: z.int(),
  who: z.string(),
  atMs: z.number(),
  what: z.array(z.string()),
});
const storedShape = z.union([
  entryShape,
  z.strictObject({ parts: z.array(z.strictObject({ name: z.string(), sha256: z.string() })) }),
]);

interface AuditDeps {
  readonly consul: ConsulClient;
  readonly parts: ConsulParts;
  readonly sealer: Sealer;
}

export class ConsulAudit {
  readonly #place: string;
  readonly #copies: string;
  readonly #deps: AuditDeps;
  #copyCount = 0;

  constructor(prefix: string, deps: AuditDeps) {
    this.#place = `${prefix}/audit/`;
    this.#copies = `${prefix}/operators-audit/`;
    this.#deps = deps;
  }

  /** To be part of the transaction that makes the version. */
  async operations(entry: AuditEntry, attempt: string): Promise<readonly KvOperation[]> {
    const { version } = entry;
    const text = JSON.stringify(entry);
    const stored =
      text.length <= INLINE_CHARS_MAX
        ? text
        : JSON.stringify({ parts: await this.#long(text, entry, attempt) });
    const old = version - AUDIT_VERSIONS_MAX;
    const set = (place: string): KvOperation => {
      const key = place + padded(version);
      return { verb: "set", key, value: this.#deps.sealer.seal(key, stored) };
    };
    return [
      set(this.#place),
      ...(old > 0 ? [{ verb: "delete", key: this.#place + padded(old) } as const] : []),
      ...(isRoutine(entry) ? [] : [set(this.#copies), ...(await this.#trim())]),
    ];
  }

  async #trim(): Promise<readonly KvOperation[]> {
    if (this.#copyCount++ % TRIM_EVERY !== 0) return [];
    const keys = [...(await this.#deps.consul.keysBelow(this.#copies))].sort();
    const surplus = keys.slice(0, -AUDIT_VERSIONS_MAX).slice(0, TRIMMED_MAX);
    return surplus.map((key) => ({ verb: "delete", key }));
  }

  /** The key of each version's record, or else of its copy. Oldest first. */
  async #keysAfter(version: number): Promise<string[]> {
    const places = [this.#copies, this.#place];
    const lists = await Promise.all(places.map((place) => this.#deps.consul.keysBelow(place)));
    return [...new Map(lists.flat().map((key) => [versionOf(key), key]))]
      .filter(([one]) => one > version)
      .sort(([a], [b]) => a - b)
      .map(([, key]) => key);
  }

  /** Records of versions before the first that is written here. */
  async adopt(entries: readonly AuditEntry[], attempt: string): Promise<void> {
    const ofOperators = entries.filter((entry) => !isRoutine(entry));
    const recent = [
      ...new Set([ofOperators, entries].flatMap((some) => some.slice(-AUDIT_VERSIONS_MAX))),
    ];
    for (let from = 0; from < recent.length; from += AT_ONCE) {
      const some = recent.slice(from, from + AT_ONCE);
      await Promise.all(
        some.map(async (entry) =>
          this.#deps.consul.transact(await this.operations(entry, attempt)),
        ),
      );
    }
  }

  /** Newest first. What is not sealed by us is left out. */
  async read(countMax: number): Promise<readonly AuditRecord[]> {
    const keys = (await this.#keysAfter(0)).reverse();
    const found: AuditRecord[] = [];
    for (let from = 0; from < keys.length && found.length < countMax; from += AT_ONCE) {
      const some = keys.slice(from, from + AT_ONCE);
      for (const entry of await Promise.all(some.map((key) => this.#entry(key)))) {
        for (const record of recordsOf(entry).reverse()) found.push(record);
      }
    }
    return found.slice(0, countMax);
  }

  /** As Store.auditAfter(). A record that is not sealed by us is left out. `latest`: the mesh's version. */
  async readAfter(version: number, versionsMax: number, latest: number): Promise<AuditSpan> {
    const keys = await this.#keysAfter(version);
    const found: AuditEntry[] = [];
    for (let from = 0; from < keys.length && found.length < versionsMax; from += AT_ONCE) {
      const some = await Promise.all(
        keys.slice(from, from + AT_ONCE).map((key) => this.#entry(key)),
      );
      found.push(...some.filter((entry) => entry !== undefined));
    }
    const entries = found.slice(0, versionsMax);
    return {
      records: entries.flatMap(recordsOf),
      kept: entries.map((entry) => [entry.version, entry.version]),
      isLast: entries.length < versionsMax,
      wholeFrom: latest > AUDIT_VERSIONS_MAX ? latest - AUDIT_VERSIONS_MAX + 1 : undefined,
    };
  }

  /** Removes the parts of records that are dropped already. */
  async sweep(version: number): Promise<void> {
    const names = await this.#deps.parts.names("audit-part");
    const copied = new Set((await this.#deps.consul.keysBelow(this.#copies)).map(versionOf));
    const old = names.filter(
      (name) => numberOf(name) <= version - AUDIT_VERSIONS_MAX && !copied.has(numberOf(name)),
    );
    await this.#deps.parts.remove("audit-part", old);
  }

  #long(text: string, { version }: AuditEntry, attempt: string): Promise<readonly PartName[]> {
    return this.#deps.parts.write("audit-part", `${padded(version)}-${attempt}`, text);
  }

  async #entry(key: string): Promise<AuditEntry | undefined> {
    const { consul, parts, sealer } = this.#deps;
    const { value } = await consul.getKey(key);
    const text = value === undefined ? undefined : sealer.open(key, value.value);
    const stored = storedShape.safeParse(text === undefined ? undefined : parseJson(text));
    if (!stored.success) return undefined;
    if (!("parts" in stored.data)) return stored.data;
    const whole = await parts.read("audit-part", stored.data.parts);
    const entry = entryShape.safeParse(whole === undefined ? undefined : parseJson(whole));
    return entry.success ? entry.data : undefined;
  }
}

const versionOf = (key: string): number => Number(key.slice(key.lastIndexOf("/") + 1));

function recordsOf(entry: AuditEntry | undefined): AuditRecord[] {
  if (entry === undefined) return [];
  const { version, atMs, who, what } = entry;
  return what.map((line) => ({ version, atMs, who, ...readAuditLine(line) }));
}
