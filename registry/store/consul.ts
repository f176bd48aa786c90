// The Consul backend. Several config servers on one Consul act as one logical server. Each has a
// replica in memory, which a blocking query updates. Writes use compare-and-set, so a write computed
// from a stale state fails instead of overwriting. consul-pages.ts describes the layout.
//
// While Consul is unavailable, reads return the last known state and writes are rejected. Consul is
// trusted for storage only: data without the servers' seal is rejected, and so is an empty result.

import { randomBytes } from "node:crypto";
import { assert } from "#agent/base/assert.ts";
import { forEachConcurrently } from "#agent/base/for-each-concurrently.ts";
import type { Log } from "#agent/base/log.ts";
import { VERSION } from "#agent/base/release.ts";
import { ok, type Result } from "#agent/base/result.ts";
import { Serial } from "#agent/base/serial.ts";
import { ConsulFailure } from "#agent/io/consul/failure.ts";
import { pauseAfter, runInSlices } from "#agent/io/slices.ts";
import type { ConsulClient, Entry } from "#registry/consul/client.ts";
import { type WatchDeps, watch } from "#registry/consul/watch.ts";
import {
  type AuditAppend,
  type AuditSegments,
  appendOfChange,
  appendOfRestore,
} from "./audit/segments.ts";
import { type AuditOrigin, ConsulAudit } from "./consul-audit.ts";
import { ConsulExchange } from "./consul-exchange.ts";
import {
  type Bucket,
  changedBuckets,
  type Head,
  padded,
  parseHead,
  rowsBetween,
  writeBucket,
} from "./consul-pages.ts";
import { ConsulParts, PARTS_AT_ONCE, withStoreErrors } from "./consul-parts.ts";
import { consulModules } from "./modules/consul-modules.ts";
import type { ModuleStore } from "./modules/module-store.ts";
import { ConsulQuotas } from "./quota/consul.ts";
import { isBefore, laterOf, StoreRolledBack } from "./rollback.ts";
import { accessOf, type Replica, RowStore, type WritePlan } from "./row-store.ts";
import { Sealer } from "./seal.ts";
import {
  type EditsRewrite,
  type ExchangeTopic,
  type OnNewEpoch,
  type Position,
  type RowChange,
  type Store,
  StoreUnavailable,
} from "./store.ts";
import { applyRows, buildTables, changedRows, NEWER_STORE_HINT } from "./tables.ts";

/** The KV prefix of all data of one mesh. */
export const PREFIX_DEFAULT = "ironmesh";
/** Limit on recomputing a write that lost the race against another server. */
const WRITE_ATTEMPTS_MAX = 16;
/**
 * Another commit may sweep a head's pages before they are read. The newer head is then read
 * instead.
 */
const LOAD_ATTEMPTS_MAX = 8;
/** Attempts to find out whether a write with a lost reply succeeded. */
const SETTLE_ATTEMPTS = 3;
const UNREADABLE_AUDIT = "the audit cannot be read";

export interface ConsulStoreConfig {
  readonly prefix: string;
  /** Used only if Consul has no state yet, or if `replaceEpoch` marks its state as restored. */
  readonly epoch: number;
  readonly replaceEpoch?: boolean;
  readonly onNewEpoch?: OnNewEpoch | undefined;
  /** Shared by the mesh's servers; see Sealer. */
  readonly sealKey: Uint8Array;
  /**
   * The last position that this server saw, if it ran before. If Consul's is older, Consul has lost
   * data.
   */
  readonly seen?: Position | undefined;
  /** The initial state if Consul has none; default: empty. If it throws, no mesh is created. */
  readonly first?: () => InitialState;
}

/** A mesh imported from another store. */
export interface InitialState {
  readonly position: Position;
  readonly rows: readonly RowChange[];
  readonly audit?: AuditOrigin;
}

export interface ConsulStoreDeps extends WatchDeps {
  readonly consul: ConsulClient;
  readonly log: Log;
  /** Called with each position that this server reads or writes. */
  onPosition?(position: Position): void;
  /** Called after the last write. */
  onClose?(): Promise<void>;
}

/** The complete state of one head. */
interface Loaded extends Replica {
  readonly head: Head;
  readonly modifyIndex: number;
  readonly buckets: ReadonlyMap<number, Bucket>;
}

export class ConsulStore extends RowStore implements Store {
  readonly modules: ModuleStore;
  readonly quotas: ConsulQuotas;
  readonly #exchanges: Readonly<Record<ExchangeTopic, ConsulExchange>>;
  readonly #headKey: string;
  readonly #sealer: Sealer;
  readonly #parts: ConsulParts;
  readonly #audit: ConsulAudit;
  readonly #deps: ConsulStoreDeps;
  readonly #listeners = new Set<() => void>();
  protected replica: Loaded;
  readonly #serial = new Serial();
  #stopWatching: () => void = () => undefined;
  /** The last error, which would make writes fail now. Undefined: none is known. */
  #lastError: Error | undefined;
  /** The latest position that an agent has proved. */
  #expected: Position = { epoch: 0, version: 0 };
  /** Set while the last read of Consul found an older state than the expected or the cached one. */
  rollback: StoreRolledBack | undefined;

  private constructor(config: ConsulStoreConfig, deps: ConsulStoreDeps) {
    super();
    this.#headKey = `${config.prefix}/head`;
    this.#sealer = new Sealer(config.sealKey);
    this.#parts = new ConsulParts(config.prefix, deps.consul);
    this.#audit = new ConsulAudit(config.prefix, {
      consul: deps.consul,
      parts: this.#parts,
      sealer: this.#sealer,
    });
    this.#deps = deps;
    const sealing = { ...deps, sealer: this.#sealer };
    this.modules = consulModules(config.prefix, deps.consul);
    this.quotas = new ConsulQuotas(config.prefix, sealing);
    this.#exchanges = {
      rollouts: new ConsulExchange(config.prefix, "rollouts", sealing),
      servers: new ConsulExchange(config.prefix, "servers", sealing),
    };
    const head: Head = { format: 2, epoch: 0, version: 0, sequence: 0, attempt: "", pages: {} };
    this.replica = { head, modifyIndex: 0, buckets: new Map(), tables: buildTables([]) };
  }

  /**
   * Loads the state from Consul, or initializes it if Consul never had one. Throws
   * StoreUnavailable.
   */
  static async open(config: ConsulStoreConfig, deps: ConsulStoreDeps): Promise<ConsulStore> {
    const store = new ConsulStore(config, deps);
    await withStoreErrors(store.#initialize(config), "the config server cannot start");
    store.#startWatch();
    return store;
  }

  protected async catchUp(): Promise<void> {
    await this.#serial.run(() => withStoreErrors(this.#refresh(), "nothing was stored"));
  }

  /** Reads Consul first, because another server may have written the position a moment ago. */
  async expectAtLeast(position: Position): Promise<void> {
    if (!isBefore(laterOf(this.#expected, this.replica.head), position)) return;
    const check = (): Promise<boolean> => {
      this.#expected = laterOf(this.#expected, position);
      return this.#refresh();
    };
    await this.#serial.run(check).catch(() => undefined); // The next write checks again.
  }

  readonly auditSegments: AuditSegments = {
    heads: (logs) => withStoreErrors(this.#audit.heads(logs), UNREADABLE_AUDIT),
    starts: (log) => withStoreErrors(this.#audit.starts(log), UNREADABLE_AUDIT),
    closed: (log, starts) => withStoreErrors(this.#audit.closed(log, starts), UNREADABLE_AUDIT),
  };

  /** Leaves the mesh's head alone, so it conflicts with no change and wakes no other server. */
  appendAudit(append: AuditAppend): Promise<void> {
    const write = async (): Promise<void> => {
      for (let i = 0; i < WRITE_ATTEMPTS_MAX; i++) {
        if (this.rollback !== undefined) throw this.rollback;
        const attempt = randomBytes(12).toString("hex");
        const operations = await this.#audit.operations(append, this.replica.head, attempt);
        if (operations.length === 0) return;
        if ((await this.#deps.consul.transact(operations)) !== undefined) return;
      }
      throw new StoreUnavailable("other servers kept appending to the audit log", "try again");
    };
    return withStoreErrors(write(), "the audit records may not be stored");
  }

  sealedEdits(version: number): Promise<string | undefined> {
    return withStoreErrors(this.#audit.sealedEdits(version), UNREADABLE_AUDIT);
  }

  undoVersions(): Promise<readonly number[]> {
    return withStoreErrors(this.#audit.undoVersions(), UNREADABLE_AUDIT);
  }

  rewriteSealedEdits(rewrite: EditsRewrite): Promise<void> {
    return withStoreErrors(this.#audit.rewriteSealedEdits(rewrite), "the undo data is not updated");
  }

  onForeignWrite(listener: () => void): void {
    this.#listeners.add(listener);
  }

  exchange(text: string, topic: ExchangeTopic = "rollouts"): Promise<readonly string[]> {
    return this.#exchanges[topic].exchange(text);
  }

  async close(): Promise<void> {
    await Promise.all(Object.values(this.#exchanges).map((exchange) => exchange.end()));
    this.#stopWatching();
    await this.#serial.idle();
    await this.#deps.onClose?.();
    this.#deps.consul.close();
  }

  async #initialize(config: ConsulStoreConfig): Promise<void> {
    const { replaceEpoch, seen } = config;
    let isSettled = replaceEpoch !== true;
    for (let attempt = 0; attempt < WRITE_ATTEMPTS_MAX; attempt++) {
      const entry = await this.#readHead();
      const loaded = entry === undefined ? undefined : await this.#load(entry);
      if (replaceEpoch !== true && seen !== undefined) this.#compare(loaded?.head, seen);
      if (loaded !== undefined) this.#setLoaded(loaded);
      if (loaded !== undefined && isSettled) {
        await this.#parts.sweep(loaded.head);
        return;
      }
      const isWritten = await this.#writeFirst(config, loaded !== undefined);
      isSettled ||= isWritten;
    }
    throw new StoreUnavailable("other servers kept changing the mesh's state", "start again");
  }

  /** The head is written last, so an interrupted migration changes nothing. */
  async #writeFirst(
    { epoch, replaceEpoch, onNewEpoch, first }: ConsulStoreConfig,
    hasMesh: boolean,
  ): Promise<boolean> {
    const before = this.replica.head;
    const restore = replaceEpoch ? appendOfRestore(before, this.#deps.clock.wallMs()) : undefined;
    if (hasMesh) {
      const rows = onNewEpoch ? changedRows(onNewEpoch(accessOf(this.replica.tables), before)) : [];
      return this.#commitHead(
        { ...before, epoch: Math.max(before.epoch + 1, epoch) },
        rows,
        restore,
      );
    }
    if (replaceEpoch === true || first === undefined)
      return this.#commitHead({ ...before, epoch }, [], restore);
    const { position, rows, audit } = first();
    if (audit !== undefined) await this.#audit.adopt(audit, randomBytes(12).toString("hex"));
    return this.#commitHead(position, rows);
  }

  /** Throws if Consul's state is older than the one that this server last saw. */
  #compare(found: Head | undefined, seen: Position): void {
    if (found === undefined) throw this.#lost("no mesh", seen);
    if (isBefore(found, seen)) throw this.#lost(`version ${found.version}`, seen);
  }

  #lost(found: string, seen: Position): StoreRolledBack {
    return new StoreRolledBack(
      `Consul at ${this.#deps.consul.url} holds ${found} under ${this.#headKey}`,
      seen,
      "Consul was restored from a snapshot, lost its data, is a different cluster, or hides the data from this token",
    );
  }

  #setLoaded(loaded: Loaded): void {
    this.replica = loaded;
    this.#deps.onPosition?.(loaded.head);
  }

  /**
   * Runs one write at a time. After another server's write it is recomputed, until it commits or is
   * rejected.
   */
  protected write<T, E>(plan: WritePlan<T, E>): Promise<Result<T, E>> {
    return this.#serial.run(() => withStoreErrors(this.#tryWrite(plan), "nothing was stored"));
  }

  async #tryWrite<T, E>(plan: WritePlan<T, E>): Promise<Result<T, E>> {
    if (this.rollback !== undefined || isBefore(this.replica.head, this.#expected))
      await this.#refresh();
    // A rejection computed from memory may be stale, so refresh from Consul before returning it.
    let isFresh = false;
    for (let attempt = 0; attempt < WRITE_ATTEMPTS_MAX; attempt++) {
      const computed = plan(this.replica);
      if (!computed.ok) {
        if (isFresh || !(await this.#refresh())) return computed;
        isFresh = true;
        continue;
      }
      const { changes, audit, value } = computed.value;
      const rows = changedRows(changes);
      const before = this.replica.head;
      const version = before.version + (audit === undefined ? 0 : 1);
      const append = audit && (await runInSlices(appendOfChange(audit)));
      if (await this.#commitHead({ ...before, version }, rows, append, audit?.sealedEdits))
        return ok(value);
      await this.#refresh();
      isFresh = true;
    }
    throw new StoreUnavailable("other servers kept changing the mesh's state", "try again");
  }

  /**
   * Writes the pages, then the head that references them. False: another server's head came first.
   */
  async #commitHead(
    position: Position,
    rows: readonly RowChange[],
    append?: AuditAppend,
    sealedEdits?: string,
  ): Promise<boolean> {
    const { head: before, modifyIndex, buckets, tables } = this.replica;
    const attempt = randomBytes(12).toString("hex");
    const sequence = before.sequence + 1;
    const changed = await runInSlices(changedBuckets(buckets, rows));
    const pages = { ...before.pages };
    await forEachConcurrently(PARTS_AT_ONCE, [...changed], async ([number, bucket]) => {
      const name = `${padded(sequence)}-${attempt}-${number}`;
      await pauseAfter(rows.length);
      pages[number] = await this.#parts.write("page", name, writeBucket(bucket));
    });
    const { epoch, version } = position;
    const next = applyRows(tables, rows);
    const format = next.requirements.length > 0 ? 3 : 2;
    const head: Head = { format, epoch, version, sequence, attempt, pages };
    const sealed = this.#sealer.seal(this.#headKey, JSON.stringify(head));
    const auditing = await Promise.all([
      append === undefined ? [] : this.#audit.operations(append, position, attempt),
      sealedEdits === undefined ? [] : this.#audit.undoOperations(sealedEdits, version),
    ]);
    assert(this.replica.head === before, "no other write or refresh interleaves with a commit");
    const index = await this.#committed(
      [{ verb: "cas", key: this.#headKey, value: sealed, index: modifyIndex }, ...auditing.flat()],
      attempt,
    );
    if (index === undefined) {
      await this.#parts.remove("page", partsNotIn(pages, before.pages)).catch(() => undefined); // swept at the next start
      return false;
    }
    const now = new Map([...buckets, ...changed]);
    this.#setLoaded({ head, modifyIndex: index, buckets: now, tables: next });
    // Readers of the older head fall back to the newer one. Pages that cannot be removed here are
    // swept at the next start.
    await this.#parts.remove("page", partsNotIn(before.pages, pages)).catch(() => undefined);
    return true;
  }

  /**
   * Returns the head's new index, or undefined if another server's head came first. If the reply is
   * lost, the head shows whose write succeeded.
   */
  async #committed(
    operations: Parameters<ConsulClient["transact"]>[0],
    attempt: string,
  ): Promise<number | undefined> {
    try {
      return await this.#deps.consul.transact(operations);
    } catch (cause) {
      if (!(cause instanceof ConsulFailure) || cause.is !== "unreachable") throw cause;
      return this.#settle(attempt, cause);
    }
  }

  async #settle(attempt: string, cause: ConsulFailure): Promise<number | undefined> {
    for (let i = 0; i < SETTLE_ATTEMPTS; i++) {
      const entry = await this.#readHead().catch(() => undefined);
      if (entry === undefined) continue;
      const found = this.#openHead(entry);
      if (found.attempt === attempt) return entry.modifyIndex;
      // A later head may build on this write, and then references its pages.
      if (found.sequence > this.replica.head.sequence + 1) break;
      if (entry.modifyIndex !== this.replica.modifyIndex) return undefined;
    }
    throw new StoreUnavailable(
      `${cause.message}, and whether it stored the change is not known`,
      "check with `meshctl get all` once Consul answers, then apply again",
    );
  }

  /** Reloads the state from Consul. True: it was newer than the cached one. */
  async #refresh(): Promise<boolean> {
    const entry = await this.#readHead();
    const { modifyIndex, head } = this.replica;
    const found = entry && this.#openHead(entry);
    const seen = laterOf(head, this.#expected);
    const isOlder =
      found === undefined ||
      isBefore(found, seen) ||
      (found.epoch === head.epoch && found.sequence < head.sequence);
    if (entry === undefined || isOlder) {
      this.rollback = this.#lost(found ? `version ${found.version}` : "no mesh", seen);
      throw this.rollback;
    }
    this.rollback = undefined;
    if (entry.modifyIndex === modifyIndex) return false;
    this.#setLoaded(await this.#load(entry));
    // Notify even if a local write or check found the change, because the watch will then see
    // nothing new.
    for (const listener of this.#listeners) listener();
    return true;
  }

  #startWatch(): void {
    this.#stopWatching = watch(
      {
        read: (blocking) => this.#deps.consul.getKey(this.#headKey, blocking),
        onValue: (entry) => this.#serial.run(() => this.#onHeadChanged(entry)),
        onFailure: (cause) => this.#onWatchFailure(cause),
        intervalMinMs: 0,
      },
      this.#deps,
    );
  }

  async #onHeadChanged(entry: Entry | undefined): Promise<void> {
    // The entry may be older than this server's last write, so only a new read can be trusted.
    if (entry?.modifyIndex !== this.replica.modifyIndex || this.rollback !== undefined)
      await this.#refresh();
    if (this.#lastError !== undefined)
      this.#deps.log.info("Consul is reachable again", { version: this.replica.head.version });
    this.#lastError = undefined;
  }

  #onWatchFailure(cause: Error): void {
    if (cause === this.rollback || this.#lastError?.message === cause.message) return;
    this.#lastError = cause;
    this.#deps.log.error(
      "Consul is unavailable; rejecting changes until it returns, agents keep their configuration",
      { cause: cause.message, hint: "hint" in cause ? String(cause.hint) : undefined },
    );
  }

  async #readHead(): Promise<Entry | undefined> {
    return (await this.#deps.consul.getKey(this.#headKey)).value;
  }

  #openHead(entry: Entry): Head {
    const text = this.#sealer.open(this.#headKey, entry.value);
    const head = text === undefined ? undefined : parseHead(text);
    if (head !== undefined) return head;
    throw new StoreUnavailable(
      text === undefined
        ? `the data in Consul at ${this.#deps.consul.url} under ${this.#headKey} is not sealed by this mesh's servers: it belongs to another mesh, has another mesh secret, or was tampered with`
        : `the data in Consul at ${this.#deps.consul.url} under ${this.#headKey} has a format that this meshctl ${VERSION} does not know`,
      text === undefined
        ? "copy STATE_DIR/ca from a server of that mesh into this one's state directory, or restore Consul's data"
        : NEWER_STORE_HINT,
    );
  }

  async #load(first: Entry): Promise<Loaded> {
    let entry = first;
    for (let attempt = 0; attempt < LOAD_ATTEMPTS_MAX; attempt++) {
      const head = this.#openHead(entry);
      const known = this.replica;
      const buckets = await this.#parts.buckets(head, known.head, known.buckets);
      if (buckets !== undefined)
        return {
          head,
          modifyIndex: entry.modifyIndex,
          buckets,
          tables: buildTables(rowsBetween(known.buckets, buckets), known.tables),
        };
      const again = await this.#readHead();
      if (again === undefined) throw this.#lost("no mesh", head);
      entry = again;
    }
    throw new StoreUnavailable(
      `pages of the mesh's state are missing or corrupt in Consul at ${this.#deps.consul.url}`,
      "restore Consul's data from its last snapshot (consul snapshot restore)",
    );
  }
}

/** Names in `pages` that `others` lacks. */
function partsNotIn(pages: Head["pages"], others: Head["pages"]): string[] {
  const retained = new Set(Object.values(others).flatMap((parts) => parts.map(({ name }) => name)));
  return Object.values(pages)
    .flatMap((parts) => parts.map(({ name }) => name))
    .filter((name) => !retained.has(name));
}
