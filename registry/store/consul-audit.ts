// The audit log in Consul: one record per version, written in the transaction that creates the
// version. A long record (an apply of thousands of documents) is written first as separate parts,
// which the record then references.
//
// Each retention class (audit-classes.ts) has copies under its own prefix, where other records
// cannot evict them. The resources saved for undo have another prefix, so that reading the audit
// log does not load them.
import * as z from "zod";
import { matchesAuditFilter } from "../../agent/api/operator/audit.ts";
import {
  type ConsulClient,
  type KvOperation,
  TRANSACTION_OPERATIONS_MAX,
} from "../consul/client.ts";
import { AUDIT_CLASSES, type AuditClass, auditClassOf } from "./audit-classes.ts";
import { readAuditLine } from "./audit-line.ts";
import { numberOf, type PartName, padded, parseJson } from "./consul-pages.ts";
import type { ConsulParts } from "./consul-parts.ts";
import type { Sealer } from "./seal.ts";
import {
  type AuditDetail,
  type AuditRecord,
  type AuditSearch,
  type AuditSpan,
  UNDO_CHANGES_MAX,
} from "./store.ts";

/**
 * Older records are dropped to bound Consul's data. The same number is retained of each class in
 * addition.
 */
export const AUDIT_VERSIONS_MAX = 2_000;
/** An inline record must fit into one transaction with its copy, the undo data and the head. */
const INLINE_CHARS_MAX = 32_768;
/**
 * After this many copies of a class, a write also deletes its oldest ones. A transaction is limited
 * to 64 operations.
 */
const TRIM_EVERY = 32;
const TRIMMED_MAX = 48;
const UNDO_TRIMMED_MAX = 8;
const CONCURRENT_WRITES = 32;
/** Records that one request reads. */
const READ_MAX = TRANSACTION_OPERATIONS_MAX;

export interface AuditEntry {
  readonly version: number;
  readonly user: string;
  readonly actions: readonly string[];
  readonly atMs: number;
  readonly sealedEdits?: string | undefined;
}

/** A version imported from another store. If `whole` is given, `actions` needs only the summaries. */
export interface AdoptedEntry extends AuditEntry {
  /** Loads the entry with its changed fields and undo data, just before it is written. */
  readonly whole?: () => Promise<AuditEntry>;
}

const entryShape = z.strictObject({
  version: z.int(),
  user: z.string(),
  atMs: z.number(),
  actions: z.array(z.string()),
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
  readonly #recordsPrefix: string;
  readonly #copiesPrefix: (auditClass: AuditClass) => string;
  readonly #undoPrefix: string;
  readonly #deps: AuditDeps;
  readonly #copyCounts = new Map<AuditClass, number>();

  constructor(prefix: string, deps: AuditDeps) {
    this.#recordsPrefix = `${prefix}/audit/`;
    this.#copiesPrefix = (auditClass) => `${prefix}/${auditClass}-audit/`;
    this.#undoPrefix = `${prefix}/undo-edits/`;
    this.#deps = deps;
  }

  /** The KV operations to include in the transaction that creates the version. */
  async operations(
    { sealedEdits, ...entry }: AuditEntry,
    attempt: string,
  ): Promise<readonly KvOperation[]> {
    const { version } = entry;
    const text = JSON.stringify(entry);
    const stored =
      text.length <= INLINE_CHARS_MAX
        ? text
        : JSON.stringify({ parts: await this.#long(text, entry, attempt) });
    const old = version - AUDIT_VERSIONS_MAX;
    const auditClass = auditClassOf(entry);
    const set = (keyPrefix: string): KvOperation => {
      const key = keyPrefix + padded(version);
      return { verb: "set", key, value: this.#deps.sealer.seal(key, stored) };
    };
    return [
      set(this.#recordsPrefix),
      ...(old > 0 ? [{ verb: "delete", key: this.#recordsPrefix + padded(old) } as const] : []),
      ...(auditClass === undefined
        ? []
        : [set(this.#copiesPrefix(auditClass)), ...(await this.#trim(auditClass))]),
      ...(sealedEdits === undefined ? [] : await this.#undoOperations(sealedEdits, version)),
    ];
  }

  async #undoOperations(sealedEdits: string, version: number): Promise<readonly KvOperation[]> {
    const { consul, sealer } = this.#deps;
    const key = this.#undoPrefix + padded(version);
    const older = (await consul.keysBelow(this.#undoPrefix)).filter((one) => one < key).sort();
    const surplus = older.slice(0, 1 - UNDO_CHANGES_MAX).slice(0, UNDO_TRIMMED_MAX);
    return [
      { verb: "set", key, value: sealer.seal(key, sealedEdits) },
      ...surplus.map((one) => ({ verb: "delete", key: one }) as const),
    ];
  }

  /** See Store.sealedEdits(). */
  sealedEdits(version: number): Promise<string | undefined> {
    return this.#opened(this.#undoPrefix + padded(version));
  }

  async #trim(auditClass: AuditClass): Promise<readonly KvOperation[]> {
    const count = this.#copyCounts.get(auditClass) ?? 0;
    this.#copyCounts.set(auditClass, count + 1);
    if (count % TRIM_EVERY !== 0) return [];
    const keys = [...(await this.#deps.consul.keysBelow(this.#copiesPrefix(auditClass)))].sort();
    const surplus = keys.slice(0, -AUDIT_VERSIONS_MAX).slice(0, TRIMMED_MAX);
    return surplus.map((key) => ({ verb: "delete", key }));
  }

  async #keysOfCopies(): Promise<string[]> {
    const lists = AUDIT_CLASSES.map((one) => this.#deps.consul.keysBelow(this.#copiesPrefix(one)));
    return (await Promise.all(lists)).flat();
  }

  /** The key of each version's record, or else of its copy. Oldest first. */
  async #keysAfter(version: number): Promise<string[]> {
    const lists = await Promise.all([
      this.#keysOfCopies(),
      this.#deps.consul.keysBelow(this.#recordsPrefix),
    ]);
    return [...new Map(lists.flat().map((key) => [versionOf(key), key]))]
      .filter(([one]) => one > version)
      .sort(([a], [b]) => a - b)
      .map(([, key]) => key);
  }

  /** Imports the records of versions from before the first one written here. */
  async adopt(entries: readonly AdoptedEntry[], attempt: string): Promise<void> {
    const classes = AUDIT_CLASSES.map((one) =>
      entries.filter((entry) => auditClassOf(entry) === one),
    );
    const recent = [
      ...new Set([...classes, entries].flatMap((some) => some.slice(-AUDIT_VERSIONS_MAX))),
    ];
    for (let from = 0; from < recent.length; from += CONCURRENT_WRITES) {
      const some = recent.slice(from, from + CONCURRENT_WRITES);
      await Promise.all(
        some.map(async ({ whole, ...entry }) =>
          this.#deps.consul.transact(await this.operations((await whole?.()) ?? entry, attempt)),
        ),
      );
    }
  }

  /** Newest first. Records without a valid seal are skipped. */
  async read(countMax: number, search: AuditSearch): Promise<readonly AuditRecord[]> {
    const keys = (await this.#keysAfter(0)).reverse();
    const found: AuditRecord[] = [];
    for (let from = 0; from < keys.length && found.length < countMax; from += READ_MAX) {
      for (const entry of await this.#entries(keys.slice(from, from + READ_MAX))) {
        for (const record of recordsOf(entry, search).reverse())
          if (matchesAuditFilter(record, search)) found.push(record);
      }
    }
    return found.slice(0, countMax);
  }

  /**
   * See Store.auditAfter(). Records without a valid seal are skipped. `latest` is the mesh's
   * version.
   */
  async readAfter(
    version: number,
    versionsMax: number,
    latest: number,
    detail: AuditDetail,
  ): Promise<AuditSpan> {
    const keys = await this.#keysAfter(version);
    const records: AuditRecord[] = [];
    const ranges: [number, number][] = [];
    for (let from = 0; from < keys.length && ranges.length < versionsMax; ) {
      const some = keys.slice(from, from + Math.min(READ_MAX, versionsMax - ranges.length));
      from += some.length;
      for (const entry of await this.#entries(some)) {
        ranges.push([entry.version, entry.version]);
        for (const record of recordsOf(entry, detail)) records.push(record);
      }
    }
    return {
      records,
      ranges,
      isLast: ranges.length < versionsMax,
      wholeFrom: latest > AUDIT_VERSIONS_MAX ? latest - AUDIT_VERSIONS_MAX + 1 : undefined,
    };
  }

  /** Removes the parts of records that have been dropped. */
  async sweep(version: number): Promise<void> {
    const names = await this.#deps.parts.names("audit-part");
    const copied = new Set((await this.#keysOfCopies()).map(versionOf));
    const old = names.filter(
      (name) => numberOf(name) <= version - AUDIT_VERSIONS_MAX && !copied.has(numberOf(name)),
    );
    await this.#deps.parts.remove("audit-part", old);
  }

  #long(text: string, { version }: AuditEntry, attempt: string): Promise<readonly PartName[]> {
    return this.#deps.parts.write("audit-part", `${padded(version)}-${attempt}`, text);
  }

  async #opened(key: string): Promise<string | undefined> {
    const { value } = await this.#deps.consul.getKey(key);
    return value === undefined ? undefined : this.#deps.sealer.open(key, value.value);
  }

  /** In the order of `keys`. Records that are missing or lack a valid seal are skipped. */
  async #entries(keys: readonly string[]): Promise<AuditEntry[]> {
    const { consul, sealer, parts } = this.#deps;
    const values = await consul.getKeys(keys);
    const stored = keys.flatMap((key) => {
      const text = sealer.open(key, values.get(key) ?? "");
      return storedShape.safeParse(parseJson(text ?? "")).data ?? [];
    });
    const lists = stored.map((one) => ("parts" in one ? one.parts : []));
    const wholes = await parts.readEach("audit-part", lists);
    return stored.flatMap((one, i) =>
      "parts" in one ? (entryShape.safeParse(parseJson(wholes[i] ?? "")).data ?? []) : one,
    );
  }
}

const versionOf = (key: string): number => Number(key.slice(key.lastIndexOf("/") + 1));

function recordsOf(entry: AuditEntry, { hasChanges = false }: AuditDetail): AuditRecord[] {
  const { version, atMs, user, actions } = entry;
  return actions.map((line) => ({ version, atMs, user, ...readAuditLine(line, hasChanges) }));
}
