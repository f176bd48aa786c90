// The audit logs in Consul (audit/segments.ts). Each log's head is written by compare-and-set, in
// the transaction that creates the version. So several servers extend one tree. A long segment is
// written first as separate parts, which its key then references.
//
// The resources saved for undo have another prefix, so that reading a log does not load them.
import { AUDIT_LOGS, type AuditLogName } from "#agent/api/operator/audit.ts";
import { forEachConcurrently } from "#agent/base/for-each-concurrently.ts";
import { runInSlices } from "#agent/io/slices.ts";
import type { ConsulClient, KvOperation } from "#registry/consul/client.ts";
import { segmentsAt } from "./audit/reader.ts";
import {
  type AuditAppend,
  type AuditSegments,
  appendTo,
  droppedBy,
  EMPTY_HEAD,
  type Segment,
} from "./audit/segments.ts";
import { numberOf, type PartName, padded } from "./consul-pages.ts";
import { type ConsulParts, PARTS_AT_ONCE } from "./consul-parts.ts";
import type { Sealer } from "./seal.ts";
import {
  type EditsRewrite,
  type Position,
  type Store,
  StoreUnavailable,
  UNDO_CHANGES_MAX,
} from "./store.ts";

/** An inline segment must fit into one transaction with the undo data and the mesh's head. */
const INLINE_CHARS_MAX = 65_536;
/** A transaction is limited to 64 operations. */
const TRIMMED_MAX = 48;
const UNDO_TRIMMED_MAX = 8;

/** Not validated, because one of the mesh's servers sealed it. */
type StoredSegment = Segment | { readonly parts: readonly PartName[] };

/** The store from which a migration copies the logs and the undo data. */
export type AuditOrigin = Pick<Store, "auditSegments" | "undoVersions" | "sealedEdits">;

interface AuditDeps {
  readonly consul: ConsulClient;
  readonly parts: ConsulParts;
  readonly sealer: Sealer;
}

/** All methods can reject with ConsulFailure. */
export class ConsulAudit implements AuditSegments {
  readonly #prefix: string;
  readonly #undoPrefix: string;
  readonly #deps: AuditDeps;

  constructor(prefix: string, deps: AuditDeps) {
    this.#prefix = `${prefix}/audit`;
    this.#undoPrefix = `${prefix}/undo-edits/`;
    this.#deps = deps;
  }

  /** The KV operations of an append. Their transaction fails if another server appends first. */
  async operations(
    append: AuditAppend,
    position: Position,
    attempt: string,
  ): Promise<readonly KvOperation[]> {
    const { log, drafts } = append;
    if (drafts.length === 0) return [];
    const key = this.#key(log, "head");
    const { value: entry } = await this.#deps.consul.getKey(key);
    const { head, closed } = await runInSlices(
      appendTo(this.#openHead(log, entry?.value), append, position),
    );
    const index = entry?.modifyIndex ?? 0;
    const swap = { ...this.#set(key, JSON.stringify(head)), verb: "cas", index } as const;
    if (closed === undefined) return [swap];
    const starts = await this.starts(log);
    const dropped = droppedBy(closed, starts).slice(0, TRIMMED_MAX);
    if (dropped.length > 0) await this.#sweep(log, starts[0] ?? 0);
    return [
      swap,
      await this.#setClosed(log, closed, attempt),
      ...dropped.map((start) => ({ verb: "delete", key: this.#key(log, padded(start)) }) as const),
    ];
  }

  async undoOperations(sealedEdits: string, version: number): Promise<readonly KvOperation[]> {
    const key = this.#undoPrefix + padded(version);
    const keys = await this.#deps.consul.keysBelow(this.#undoPrefix);
    const older = keys.filter((one) => one < key).sort();
    const surplus = older.slice(0, 1 - UNDO_CHANGES_MAX).slice(0, UNDO_TRIMMED_MAX);
    return [
      this.#set(key, sealedEdits),
      ...surplus.map((one) => ({ verb: "delete", key: one }) as const),
    ];
  }

  /** See Store.sealedEdits(). */
  async sealedEdits(version: number): Promise<string | undefined> {
    const key = this.#undoPrefix + padded(version);
    const { value } = await this.#deps.consul.getKey(key);
    return value === undefined ? undefined : this.#deps.sealer.open(key, value.value);
  }

  async undoVersions(): Promise<readonly number[]> {
    const keys = await this.#deps.consul.keysBelow(this.#undoPrefix);
    return keys.map((key) => Number(key.slice(this.#undoPrefix.length)));
  }

  /** See Store.rewriteSealedEdits(). */
  async rewriteSealedEdits(rewrite: EditsRewrite): Promise<void> {
    const { consul } = this.#deps;
    const keys = await consul.keysBelow(this.#undoPrefix);
    await forEachConcurrently(PARTS_AT_ONCE, keys, async (key) => {
      const version = Number(key.slice(this.#undoPrefix.length));
      const edits = await this.sealedEdits(version);
      if (edits !== undefined) await consul.transact([this.#set(key, rewrite(version, edits))]);
    });
  }

  /** Copies another store's logs unchanged, so that earlier checkpoints stay valid. */
  async adopt(origin: AuditOrigin, attempt: string): Promise<void> {
    const [{ consul }, segments] = [this.#deps, origin.auditSegments];
    for (const log of AUDIT_LOGS) {
      for await (const closed of segmentsAt(segments, log, await segments.starts(log)))
        await consul.transact([await this.#setClosed(log, closed, attempt)]);
      const [head] = await segments.heads([log]);
      await consul.transact([this.#set(this.#key(log, "head"), JSON.stringify(head))]);
    }
    await forEachConcurrently(PARTS_AT_ONCE, await origin.undoVersions(), async (version) => {
      const edits = await origin.sealedEdits(version);
      if (edits !== undefined)
        await consul.transact([this.#set(this.#undoPrefix + padded(version), edits)]);
    });
  }

  async heads(logs: readonly AuditLogName[]): Promise<readonly Segment[]> {
    const values = await this.#deps.consul.getKeys(logs.map((log) => this.#key(log, "head")));
    return logs.map((log) => this.#openHead(log, values.get(this.#key(log, "head"))));
  }

  async starts(log: AuditLogName): Promise<readonly number[]> {
    const prefix = this.#key(log, "");
    const names = (await this.#deps.consul.keysBelow(prefix)).map((key) =>
      key.slice(prefix.length),
    );
    return names
      .filter((name) => /^\d{12}$/.test(name))
      .sort()
      .map(Number);
  }

  async closed(log: AuditLogName, starts: readonly number[]): Promise<readonly Segment[]> {
    const { consul, sealer, parts } = this.#deps;
    const keys = starts.map((start) => this.#key(log, padded(start)));
    const values = await consul.getKeys(keys);
    const stored = keys
      .flatMap((key) => sealer.open(key, values.get(key) ?? "") ?? [])
      .map((text): StoredSegment => JSON.parse(text));
    const lists = stored.map((one) => ("parts" in one ? one.parts : []));
    const wholes = await parts.readEach("audit-part", lists);
    return stored.flatMap((one, i) => {
      if (!("parts" in one)) return one;
      return wholes[i] === undefined ? [] : (JSON.parse(wholes[i]) as Segment);
    });
  }

  #openHead(log: AuditLogName, sealed: string | undefined): Segment {
    if (sealed === undefined) return EMPTY_HEAD;
    const key = this.#key(log, "head");
    const text = this.#deps.sealer.open(key, sealed);
    if (text !== undefined) return JSON.parse(text);
    throw new StoreUnavailable(
      `the audit log in Consul under ${key} is not sealed by this mesh's servers`,
      `restore Consul's data; or, to discard that log, run \`consul kv delete -recurse ${this.#key(log, "")}\``,
    );
  }

  async #setClosed(log: AuditLogName, closed: Segment, attempt: string): Promise<KvOperation> {
    const [name, text] = [padded(closed.before.size), JSON.stringify(closed)];
    if (text.length <= INLINE_CHARS_MAX) return this.#set(this.#key(log, name), text);
    const parts = await this.#deps.parts.write("audit-part", `${name}-${log}-${attempt}`, text);
    return this.#set(this.#key(log, name), JSON.stringify({ parts }));
  }

  /** Removes the parts from before the oldest segment, including those of failed writes. */
  async #sweep(log: AuditLogName, oldest: number): Promise<void> {
    const names = await this.#deps.parts.names("audit-part");
    const old = names.filter((name) => name.includes(`-${log}-`) && numberOf(name) < oldest);
    await this.#deps.parts.remove("audit-part", old);
  }

  #set(key: string, text: string) {
    return { verb: "set", key, value: this.#deps.sealer.seal(key, text) } as const;
  }

  #key(log: AuditLogName, name: string): string {
    return `${this.#prefix}/${log}/${name}`;
  }
}
