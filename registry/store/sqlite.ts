// The embedded backend: one SQLite file in WAL mode with synchronous=FULL, so a commit is on disk
// when it returns. EXCLUSIVE locking makes a second server fail at startup instead of diverging
// later. node:sqlite is available in both Bun and Deno.

import { DatabaseSync, type SQLInputValue, type StatementSync } from "node:sqlite";
import type { AuditLogName } from "#agent/api/operator/audit.ts";
import { assert } from "#agent/base/assert.ts";
import { VERSION } from "#agent/base/release.ts";
import { ok, type Result } from "#agent/base/result.ts";
import { mapSteps, nextIteration, runAtOnce, runInSlices, type Steps } from "#agent/io/slices.ts";
import {
  type AuditAppend,
  type AuditSegments,
  appendOfChange,
  appendOfRestore,
  appendTo,
  droppedBy,
  EMPTY_HEAD,
  type Segment,
} from "./audit/segments.ts";
import type { StoreDump } from "./dump/store-dump.ts";
import type { ModuleStore } from "./modules/module-store.ts";
import { MODULE_TABLE, sqliteModules } from "./modules/sqlite-modules.ts";
import { QUOTA_SCHEMA, SqliteQuotas } from "./quota/sqlite.ts";
import { isBefore, StoreRolledBack } from "./rollback.ts";
import { accessOf, type Replica, RowStore, type RowWrite, type WritePlan } from "./row-store.ts";
import {
  type EditsRewrite,
  type OnNewEpoch,
  type Position,
  type RowChange,
  type Store,
  StoreDiskFault,
  StoreUnavailable,
  type Table,
  UNDO_CHANGES_MAX,
} from "./store.ts";
import { applyRows, buildTables, changedRows, NEWER_STORE_HINT } from "./tables.ts";

const SCHEMA_VERSION = 9;

const SCHEMA = `
create table position (id integer primary key check (id = 0), epoch integer not null, version integer not null) strict;
create table record (table_name text not null, key text not null, value text not null,
  primary key (table_name, key)) strict, without rowid;
-- The segment with a log's highest start is its head.
create table audit (log text not null, start integer not null, segment text not null, primary key (log, start)) strict;
create table undo_edits (version integer primary key, sealed text not null) strict;
${MODULE_TABLE}
${QUOTA_SCHEMA}
`;

export class SqliteStore extends RowStore implements Store {
  readonly quotas: SqliteQuotas;
  readonly #db: DatabaseSync;
  protected replica: Replica;
  /** Prepared statements by SQL text. Bounded by the statements in this file. */
  readonly #statements = new Map<string, StatementSync>();
  rollback: StoreRolledBack | undefined;

  /**
   * `path` may be ":memory:". `epoch` is the Unix time in seconds. It is used only if the file is
   * new, or if `replaceEpoch` marks it as restored. Throws if another process has the file open, if it is damaged, or if its
   * schema version is unknown.
   */
  constructor(config: {
    readonly path: string;
    readonly epoch: number;
    readonly replaceEpoch?: boolean;
    readonly onNewEpoch?: OnNewEpoch | undefined;
  }) {
    super();
    this.#db = new DatabaseSync(config.path);
    try {
      this.#db.exec("pragma locking_mode = exclusive");
      this.#db.exec("pragma journal_mode = wal");
      this.#db.exec("pragma synchronous = full");
      const check = this.#first<{ quick_check: string }>("pragma quick_check(1)")?.quick_check;
      if (check !== "ok") throw new Error(`the database is malformed: ${check}`);
      this.#open(config.epoch, config.replaceEpoch === true, config.onNewEpoch);
      this.replica = this.#load();
    } catch (cause) {
      this.#db.close();
      throw cause;
    }
    this.quotas = new SqliteQuotas(this.#db, (run) => this.#inTurn(() => this.#transaction(run)));
  }

  /** Writes nothing to an existing store, so that a server starts on a full disk. */
  #open(epoch: number, replaceEpoch: boolean, onNewEpoch?: OnNewEpoch): void {
    this.#transaction(() => {
      const found = this.#first<{ user_version: number }>("pragma user_version")?.user_version ?? 0;
      const isNew = this.#first("select 1 from sqlite_schema") === undefined;
      if (!isNew && found !== SCHEMA_VERSION) {
        throw new StoreUnavailable(
          `the store has schema ${found}, and this meshctl ${VERSION} supports only ${SCHEMA_VERSION}`,
          NEWER_STORE_HINT,
        );
      }
      if (isNew) {
        this.#db.exec(SCHEMA);
        this.#run("insert into position values (0, ?, 0)", [epoch]);
        this.#db.exec(`pragma user_version = ${SCHEMA_VERSION}`);
      } else if (replaceEpoch) {
        const { head: restored, tables } = this.#load();
        if (onNewEpoch) changedRows(onNewEpoch(accessOf(tables), restored)).forEach(this.#writeRow);
        this.#run("update position set epoch = max(epoch + 1, ?)", [epoch]);
        runAtOnce(this.#append(appendOfRestore(restored, epoch * 1_000), this.#position()));
      }
    });
  }

  get modules(): ModuleStore {
    return sqliteModules(this.#db, (run) => this.#inTurn(() => this.#transaction(run)));
  }

  expectAtLeast(position: Position): Promise<void> {
    const found = this.replica.head;
    if (isBefore(found, position))
      this.rollback ??= new StoreRolledBack(
        `store.sqlite holds version ${found.version}`,
        position,
        "it was restored from a backup",
      );
    return Promise.resolve();
  }

  protected write<T, E>(plan: WritePlan<T, E>): Promise<Result<T, E>> {
    return this.#inTurn(() => runInSlices(this.#write(plan)));
  }

  /** A large write keeps its transaction open while it yields to the event loop, and others wait. */
  async #inTurn<T>(run: () => T | Promise<T>): Promise<T> {
    while (this.#db.isTransaction) await nextIteration();
    return run();
  }

  *#write<T, E>(plan: WritePlan<T, E>): Steps<Result<T, E>> {
    if (this.rollback !== undefined) throw this.rollback;
    const planned = plan(this.replica);
    if (!planned.ok) return planned;
    // The replica changes only after the commit, so a full disk leaves no trace in it.
    this.replica = yield* this.#atomically(this.#replicaAfter(planned.value));
    return ok(planned.value.value);
  }

  /** Reads of the audit log see the open transaction, so nothing yields after the log is written. */
  *#replicaAfter({ changes, audit }: RowWrite<unknown>): Steps<Replica> {
    const { head, tables: before } = this.replica;
    const rows = yield* mapSteps(changedRows(changes), this.#writeRow);
    const tables = applyRows(before, rows);
    if (audit !== undefined) {
      const version = head.version + 1;
      yield rows.length;
      yield* this.#append(yield* appendOfChange(audit), { epoch: head.epoch, version });
      if (audit.sealedEdits !== undefined) this.#saveEdits(audit.sealedEdits, version);
      this.#run("update position set version = ?", [version]);
    }
    assert(this.replica.head === head, "no other write interleaves with a commit");
    return { head: this.#position(), tables };
  }

  /** Fills a new store. Throws if the dump needs a later release. */
  restore({ position, rows, audit, undo }: StoreDump): void {
    this.replica = this.#transaction(() => {
      this.#run("update position set version = ?", [position.version]);
      rows.forEach(this.#writeRow);
      for (const [log, segment] of audit) this.#writeSegment(log, segment);
      for (const [version, sealed] of undo) this.#saveEdits(sealed, version);
      return this.#load();
    });
  }

  #load(): Replica {
    const stored = this.#all<{ table_name: Table; key: string; value: string }>(
      "select * from record",
    );
    const rows = stored.map((row): RowChange => [row.table_name, row.key, JSON.parse(row.value)]);
    return { head: this.#position(), tables: buildTables(rows) };
  }

  /**
   * Returns the row as a restart would load it, so that it shares no object with the caller. A
   * resource is immutable and keeps its identity, because its validation has filled the caches.
   */
  readonly #writeRow = ([table, key, value]: RowChange): RowChange => {
    if (value === undefined) {
      this.#run("delete from record where table_name = ? and key = ?", [table, key]);
      return [table, key, undefined];
    }
    const text = JSON.stringify(value);
    this.#run("replace into record values (?, ?, ?)", [table, key, text]);
    return [table, key, table === "resources" ? value : JSON.parse(text)];
  };

  *#append({ log, drafts }: AuditAppend, position: Position): Steps<void> {
    if (drafts.length === 0) return;
    const { head, closed } = yield* appendTo(this.#head(log), { log, drafts }, position);
    for (const start of closed ? droppedBy(closed, this.#starts(log)) : [])
      this.#run("delete from audit where log = ? and start = ?", [log, start]);
    if (closed) this.#writeSegment(log, closed);
    this.#writeSegment(log, head);
  }

  #writeSegment(log: AuditLogName, segment: Segment): void {
    const row = [log, segment.before.size, JSON.stringify(segment)];
    this.#run("replace into audit values (?, ?, ?)", row);
  }

  #saveEdits(sealed: string, version: number): void {
    this.#run("insert or replace into undo_edits values (?, ?)", [version, sealed]);
    const newestDropped = "select version from undo_edits order by version desc limit 1 offset ?";
    this.#run(`delete from undo_edits where version <= (${newestDropped})`, [UNDO_CHANGES_MAX]);
  }

  appendAudit(append: AuditAppend): Promise<void> {
    return this.#inTurn(() =>
      this.#transaction(() => runAtOnce(this.#append(append, this.#position()))),
    );
  }

  readonly auditSegments: AuditSegments = {
    heads: async (logs) => logs.map((log) => this.#head(log)),
    starts: async (log) => this.#starts(log),
    closed: async (log, starts) =>
      starts.flatMap((start) => this.#segment("and start = ?", log, start) ?? []),
  };

  #head(log: AuditLogName): Segment {
    return this.#segment("order by start desc limit 1", log) ?? EMPTY_HEAD;
  }

  #starts(log: AuditLogName): number[] {
    const sql = "select start from audit where log = ? order by start";
    return this.#all<{ start: number }>(sql, log)
      .slice(0, -1)
      .map(({ start }) => start);
  }

  #segment(clause: string, ...values: SQLInputValue[]): Segment | undefined {
    const sql = `select segment from audit where log = ? ${clause}`;
    const row = this.#first<{ segment: string }>(sql, ...values);
    return row && JSON.parse(row.segment);
  }

  sealedEdits(version: number): Promise<string | undefined> {
    const sql = "select sealed from undo_edits where version = ?";
    return Promise.resolve(this.#first<{ sealed: string }>(sql, version)?.sealed);
  }

  async undoVersions(): Promise<readonly number[]> {
    return this.#all<{ version: number }>("select version from undo_edits").map(
      (row) => row.version,
    );
  }

  async rewriteSealedEdits(rewrite: EditsRewrite): Promise<void> {
    const rows = this.#all<{ version: number; sealed: string }>("select * from undo_edits");
    this.#transaction(() => {
      for (const { version, sealed } of rows) this.#saveEdits(rewrite(version, sealed), version);
    });
  }

  /** Only one process has the file open, so there is no other writer. */
  onForeignWrite(): void {}

  protected catchUp(): Promise<void> {
    return Promise.resolve();
  }

  exchange(): Promise<readonly string[]> {
    return Promise.resolve([]);
  }

  close(): Promise<void> {
    this.#db.close();
    return Promise.resolve();
  }

  #position(): Position {
    const position = this.#first<Position>("select epoch, version from position");
    assert(position !== undefined, "the store has a position from the moment it is made");
    return position;
  }

  #first<Row>(sql: string, ...values: SQLInputValue[]): Row | undefined {
    return this.#all<Row>(sql, ...values)[0];
  }

  #all<Row>(sql: string, ...values: SQLInputValue[]): Row[] {
    return this.#statement(sql).all(...values) as Row[];
  }

  #run(sql: string, values: readonly SQLInputValue[] = []): void {
    this.#statement(sql).run(...values);
  }

  #statement(sql: string): StatementSync {
    return this.#statements.getOrInsertComputed(sql, () => this.#db.prepare(sql));
  }

  /**
   * Runs atomically. Takes the write lock at the start, so that no other writer can change what it
   * has read.
   */
  #transaction<T>(run: () => T): T {
    return runAtOnce(this.#atomically(mapSteps([run], (once) => once())))[0] as T;
  }

  *#atomically<T>(steps: Steps<T>): Steps<T> {
    if (this.rollback !== undefined) throw this.rollback;
    this.#db.exec("begin immediate");
    try {
      const result = yield* steps;
      this.#db.exec("commit");
      return result;
    } catch (error) {
      if (this.#db.isTransaction) this.#db.exec("rollback");
      throw diskFaultOf(error) ?? error;
    }
  }
}

/** By SQLite's primary result code (https://sqlite.org/rescode.html). */
const DISK_FAULTS: Readonly<Record<number, string>> = {
  8: "is read-only",
  10: "has an I/O error",
  13: "is full",
};

function diskFaultOf(error: unknown): StoreDiskFault | undefined {
  const { errcode = 0, message = "" } = error as { errcode?: number; message?: string };
  // Deno's errors have no result code.
  const fault = DISK_FAULTS[message.includes("disk is full") ? 13 : errcode & 0xff];
  if (fault === undefined) return undefined;
  return new StoreDiskFault(
    `the config server's disk ${fault}, so the change was not stored`,
    "free space in the server's state directory, or repair its disk, and try again; agents keep their configuration",
    error,
  );
}
