// The embedded Store: one SQLite file in WAL mode with synchronous=FULL, so a commit is on disk
// when it returns. EXCLUSIVE locking makes a second server fail at startup instead of diverging
// later. node:sqlite is available in both Bun and Deno.

import { DatabaseSync, type SQLInputValue, type StatementSync } from "node:sqlite";
import { serviceKey, taskKey } from "../../agent/api/operator/discovered.ts";
import { assert } from "../../agent/base/assert.ts";
import { err, ok, type Result } from "../../agent/base/result.ts";
import { AUDIT_CLASSES, auditClassOf } from "./audit-classes.ts";
import { CHANGES_START, readAuditLine } from "./audit-line.ts";
import { planJoins } from "./joins.ts";
import type { ModuleStore } from "./modules/module-store.ts";
import { MODULE_TABLE, sqliteModules } from "./modules/sqlite-modules.ts";
import { QUOTA_SCHEMA, SqliteQuotas } from "./quota/sqlite.ts";
import { isBefore, StoreRolledBack } from "./rollback.ts";
import { SqliteState } from "./sqlite-state.ts";
import type {
  Access,
  AccessChange,
  Allocation,
  AuditDetail,
  AuditRecord,
  AuditSearch,
  AuditSpan,
  Commit,
  HostRecord,
  JoinVerdict,
  MeshState,
  OperatorRecord,
  Position,
  SealedSecret,
  Store,
  TokenRecord,
  TokenRefusal,
  TokenUse,
} from "./store.ts";
import {
  DEAD_TOKEN_RETENTION_MS,
  hostOfUse,
  keyOf,
  keyText,
  StoreDiskFault,
  UNDO_CHANGES_MAX,
} from "./store.ts";

/**
 * The store retains this many audit lines, rounded up to whole versions, plus as many of each
 * class (audit-classes.ts).
 */
export const AUDIT_RECORDS_MAX = 10_000;
const SCHEMA_VERSION = 6;

/** The table `audit` has the latest lines of all kinds. These have a copy of one class each. */
const CLASS_TABLES = AUDIT_CLASSES.map((one) => `${one}_audit`);
const auditTable = (name: string): string => `
create table ${name} (id integer primary key autoincrement, version integer not null,
  at_ms integer not null, user text not null, action text not null) strict;
create index ${name}_version on ${name} (version);`;

const SCHEMA = `
create table position (id integer primary key check (id = 0), epoch integer not null, version integer not null) strict;
create table resource (key text primary key, document text not null, revision integer not null) strict, without rowid;
create table host (name text primary key, record text not null) strict, without rowid;
create table token (secret_sha256 text primary key, record text not null, expires_at_ms integer not null,
  used_at_ms integer) strict, without rowid;
create table operator (name text primary key, record text not null) strict, without rowid;
create table allocation (service text primary key, idx integer not null unique, freed_at_ms integer,
  source text) strict, without rowid;
${["audit", ...CLASS_TABLES].map(auditTable).join("")}
create table undo_edits (version integer primary key, sealed text not null) strict;
create table discovered (name text primary key, record text not null) strict, without rowid;
create table task (name text primary key, record text not null) strict, without rowid;
create table secret (name text primary key, sealed text not null) strict, without rowid;
${MODULE_TABLE}
${QUOTA_SCHEMA}
-- Each join counts its group's members.
create index host_group on host (json_extract(record, '$.group.name'));
`;
/** In the statements below, ?1 is CHANGES_START, and ?2 is 1 if the changed fields are wanted. */
const SUMMARY = "substr(action, 1, instr(action || ?1, ?1) - 1)";
const AUDIT_COLUMNS = `id, version, at_ms, user, iif(?2, action, ${SUMMARY}) as line`;
const evictedFrom = (table: string): string =>
  `select * from ${table} where version < (select version from audit order by id limit 1)`;
const WHOLE_AUDIT = `(${CLASS_TABLES.map(evictedFrom).join(" union all ")} union all select * from audit)`;

interface RecordRow {
  readonly record: string;
}
interface TokenRow extends RecordRow {
  readonly used_at_ms: number | null;
}
interface AuditRow {
  readonly version: number;
  readonly at_ms: number;
  readonly user: string;
  readonly line: string;
}

export class SqliteStore implements Store {
  readonly quotas: SqliteQuotas;
  readonly #db: DatabaseSync;
  readonly #state: SqliteState;
  /** Prepared statements by SQL text. Bounded by the statements in this file. */
  readonly #statements = new Map<string, StatementSync>();
  /** Cached until the next transaction ends, because each join of a group reads them. */
  #tokens: readonly TokenRecord[] | undefined;
  rollback: StoreRolledBack | undefined;

  /**
   * `path` may be ":memory:". `epoch` is used only if the file is new, or if `replaceEpoch` marks
   * it as restored. Throws if another process has the file open, if it is damaged, or if its
   * schema version is unknown.
   */
  constructor(config: {
    readonly path: string;
    readonly epoch: number;
    readonly replaceEpoch?: boolean;
  }) {
    this.#db = new DatabaseSync(config.path);
    try {
      this.#db.exec("pragma locking_mode = exclusive");
      this.#db.exec("pragma journal_mode = wal");
      this.#db.exec("pragma synchronous = full");
      const check = this.#one<{ quick_check: string }>("pragma quick_check(1)")?.quick_check;
      if (check !== "ok") throw new Error(`the database is malformed: ${check}`);
      this.#open(config.epoch, config.replaceEpoch === true);
    } catch (cause) {
      this.#db.close();
      throw cause;
    }
    this.#state = new SqliteState(this.#db);
    this.quotas = new SqliteQuotas(this.#db, (run) => this.#transaction(run));
  }

  /** Writes nothing to an existing store, so that a server starts on a full disk. */
  #open(epoch: number, replaceEpoch: boolean): void {
    this.#transaction(() => {
      const found = this.#one<{ user_version: number }>("pragma user_version")?.user_version ?? 0;
      const isNew = this.#one("select 1 from sqlite_schema") === undefined;
      if (!isNew && found !== SCHEMA_VERSION) {
        throw new Error(
          `the store has schema ${found}, and this meshctl supports only ${SCHEMA_VERSION}: run the meshctl that wrote it`,
        );
      }
      if (isNew) {
        this.#db.exec(SCHEMA);
        this.#run("insert into position values (0, ?, 0)", [epoch]);
        this.#db.exec(`pragma user_version = ${SCHEMA_VERSION}`);
      } else if (replaceEpoch) {
        this.#run("update position set epoch = max(epoch + 1, ?)", [epoch]);
      }
    });
  }

  get modules(): ModuleStore {
    return sqliteModules(this.#db, (run) => this.#transaction(run));
  }

  position(): Promise<Position> {
    return Promise.resolve(this.#position());
  }

  confirmedPosition(): Promise<Position> {
    return this.rollback === undefined ? this.position() : Promise.reject(this.rollback);
  }

  expectAtLeast(position: Position): Promise<void> {
    const found = this.#position();
    if (isBefore(found, position))
      this.rollback ??= new StoreRolledBack(
        `store.sqlite holds version ${found.version}`,
        position,
        "it was restored from a backup",
      );
    return Promise.resolve();
  }

  state(): Promise<MeshState> {
    return Promise.resolve({
      ...this.#position(),
      ...this.#state.read(),
      secrets: this.#secrets(),
    });
  }

  commit(change: Commit): Promise<Result<Position, "conflict">> {
    const result = this.#transaction((): Result<Position, "conflict"> => {
      if (this.#position().version !== change.expectVersion) return err("conflict");
      const version = change.expectVersion + 1;
      this.#writeResources(change, version);
      for (const name of change.removeHosts) this.#run("delete from host where name = ?", [name]);
      for (const host of change.putHosts) this.#putHost(host);
      this.#writeAllocations(change.putAllocations);
      this.#writeDiscovered(change);
      this.#record(change, version);
      if (change.sealedEdits !== undefined) this.#saveEdits(change.sealedEdits, version);
      this.#run("update position set version = ?", [version]);
      return ok(this.#position());
    });
    return Promise.resolve(result);
  }

  #writeResources(change: Commit, version: number): void {
    for (const key of change.remove) {
      this.#run("delete from resource where key = ?", [keyText(key)]);
    }
    for (const document of change.put) {
      this.#run("insert or replace into resource values (?, ?, ?)", [
        keyText(keyOf(document)),
        JSON.stringify(document),
        version,
      ]);
    }
  }

  #writeAllocations(allocations: readonly Allocation[]): void {
    // An index may pass from one service to another in one commit: clear all first.
    for (const { service, index } of allocations) {
      this.#run("delete from allocation where service = ? or idx = ?", [service, index]);
    }
    for (const { service, index, freedAtMs, source } of allocations) {
      const row = [service, index, freedAtMs ?? null, source ?? null];
      this.#run("insert into allocation values (?, ?, ?, ?)", row);
    }
  }

  #writeDiscovered(change: Commit): void {
    const { putDiscovered, removeDiscovered, putTasks = [], removeTasks = [] } = change;
    const put = (table: string, key: string, record: object): void =>
      this.#run(`insert or replace into ${table} values (?, ?)`, [key, JSON.stringify(record)]);
    for (const key of removeDiscovered) this.#run("delete from discovered where name = ?", [key]);
    for (const one of putDiscovered) put("discovered", serviceKey(one), one);
    for (const key of removeTasks) this.#run("delete from task where name = ?", [key]);
    for (const task of putTasks) put("task", taskKey(task), task);
  }

  #record(change: Pick<Commit, "user" | "actions" | "atMs">, version: number): void {
    const { user, atMs } = change;
    const auditClass = auditClassOf(change);
    for (const table of auditClass === undefined ? ["audit"] : ["audit", `${auditClass}_audit`]) {
      const insert = `insert into ${table} (version, at_ms, user, action) values (?, ?, ?, ?)`;
      for (const action of change.actions) this.#run(insert, [version, atMs, user, action]);
      // Whole versions only: an export numbers the records within each version.
      const lastDropped = `(select max(id) from ${table}) - ?1`;
      const oldest = `select version from ${table} where id = ${lastDropped} + 1`;
      this.#run(`delete from ${table} where id <= ${lastDropped} and version < (${oldest})`, [
        AUDIT_RECORDS_MAX,
      ]);
    }
  }

  #saveEdits(sealed: string, version: number): void {
    this.#run("insert or replace into undo_edits values (?, ?)", [version, sealed]);
    const newestDropped = "select version from undo_edits order by version desc limit 1 offset ?";
    this.#run(`delete from undo_edits where version <= (${newestDropped})`, [UNDO_CHANGES_MAX]);
  }

  addToken(token: TokenRecord, action?: string): Promise<void> {
    this.#transaction(() => {
      this.#run("delete from token where expires_at_ms < ?", [
        token.createdAtMs - DEAD_TOKEN_RETENTION_MS,
      ]);
      this.#run("insert into token values (?, ?, ?, null)", [
        token.secretSha256,
        JSON.stringify(token),
        token.expiresAtMs,
      ]);
      if (action === undefined) return;
      const version = this.#position().version + 1;
      this.#record({ user: token.createdBy, actions: [action], atMs: token.createdAtMs }, version);
      this.#run("update position set version = ?", [version]);
    });
    return Promise.resolve();
  }

  token(secretSha256: string): Promise<TokenRecord | undefined> {
    return Promise.resolve(this.#token(secretSha256));
  }

  checkToken(use: TokenUse): Promise<Result<HostRecord, TokenRefusal>> {
    const token = this.#token(use.secretSha256);
    return Promise.resolve(hostOfUse(token, use, this.#host(use.host), this.#sizeOf));
  }

  async useToken(use: TokenUse): Promise<JoinVerdict> {
    return (await this.useTokens([use]))[0] as JoinVerdict;
  }

  useTokens(uses: readonly TokenUse[]): Promise<readonly JoinVerdict[]> {
    const result = this.#transaction(() => {
      const { verdicts, putHosts, putTokens, audit } = planJoins(uses, {
        token: (secretSha256) => this.#token(secretSha256),
        host: (name) => this.#host(name),
        sizeOf: this.#sizeOf,
      });
      if (audit === undefined) return verdicts;
      for (const { usedAtMs = null, ...token } of putTokens)
        this.#run("update token set used_at_ms = ?, record = ? where secret_sha256 = ?", [
          usedAtMs,
          JSON.stringify(token),
          token.secretSha256,
        ]);
      for (const host of putHosts) this.#putHost(host);
      const version = this.#position().version + 1;
      this.#record(audit, version);
      this.#run("update position set version = ?", [version]);
      return verdicts;
    });
    return Promise.resolve(result);
  }

  host(name: string): Promise<HostRecord | undefined> {
    return Promise.resolve(this.#host(name));
  }

  operators(): Promise<readonly OperatorRecord[]> {
    return Promise.resolve(this.#operators());
  }

  access(): Promise<Access> {
    return Promise.resolve(this.#access());
  }

  secret(name: string): Promise<SealedSecret | undefined> {
    const row = this.#one<SealedSecret>("select sealed from secret where name = ?", name);
    return Promise.resolve(row && { name, sealed: row.sealed });
  }

  changeAccess<E extends string>(
    compute: (access: Access) => Result<AccessChange, E>,
  ): Promise<Result<AccessChange, E>> {
    const result = this.#transaction((): Result<AccessChange, E> => {
      const computed = compute(this.#access());
      if (!computed.ok) return computed;
      const { removeOperators, putOperators, removeTokens, actions } = computed.value;
      for (const name of removeOperators) this.#run("delete from operator where name = ?", [name]);
      for (const operator of putOperators) {
        const row = [operator.name, JSON.stringify(operator)];
        this.#run("insert or replace into operator values (?, ?)", row);
      }
      for (const hash of removeTokens)
        this.#run("delete from token where secret_sha256 = ?", [hash]);
      const { removeSecrets = [], putSecrets = [] } = computed.value;
      for (const name of removeSecrets) this.#run("delete from secret where name = ?", [name]);
      for (const { name, sealed } of putSecrets)
        this.#run("insert or replace into secret values (?, ?)", [name, sealed]);
      if (actions.length === 0) return computed;
      const version = this.#position().version + 1;
      this.#record(computed.value, version);
      this.#run("update position set version = ?", [version]);
      return computed;
    });
    return Promise.resolve(result);
  }

  audit(countMax: number, search: AuditSearch = {}): Promise<readonly AuditRecord[]> {
    const { user = null, text = null } = search;
    const sql = `select ${AUDIT_COLUMNS} from ${WHOLE_AUDIT}
      where (?3 is null or user = ?3) and (?4 is null or instr(${SUMMARY}, ?4) > 0) order by version desc, id desc limit ?5`;
    return Promise.resolve(this.#auditRecords(sql, search, user, text, countMax));
  }

  auditAfter(version: number, versionsMax: number, detail: AuditDetail = {}): Promise<AuditSpan> {
    const versions = `select distinct version from ${WHOLE_AUDIT} where version > ?3 order by version limit ?4`;
    const sql = `select ${AUDIT_COLUMNS} from ${WHOLE_AUDIT} where version in (${versions}) order by version, id`;
    const records = this.#auditRecords(sql, detail, version, versionsMax);
    const found = [...new Set(records.map((one) => one.version))];
    const isLast = found.length < versionsMax;
    // The table `audit` drops only its oldest rows, and numbers rows from 1.
    const [oldest] = this.#all<{ readonly id: number; readonly version: number }>(
      "select id, version from audit order by id limit 1",
    );
    const wholeFrom = oldest !== undefined && oldest.id > 1 ? oldest.version : undefined;
    const from = Math.max(version + 1, wholeFrom ?? 0);
    const to = isLast ? this.#position().version : (found.at(-1) ?? version);
    const ranges = found.filter((one) => one < from).map((one) => [one, one] as const);
    if (from <= to) ranges.push([from, to]);
    return Promise.resolve({ records, ranges, isLast, wholeFrom });
  }

  #auditRecords(
    sql: string,
    { hasChanges = false }: AuditDetail,
    ...values: SQLInputValue[]
  ): AuditRecord[] {
    return this.#all<AuditRow>(sql, CHANGES_START, Number(hasChanges), ...values).map(
      ({ version, at_ms: atMs, user, line }) => ({
        version,
        atMs,
        user,
        ...readAuditLine(line, hasChanges),
      }),
    );
  }

  sealedEdits(version: number): Promise<string | undefined> {
    const sql = "select sealed from undo_edits where version = ?";
    return Promise.resolve(this.#one<{ sealed: string }>(sql, version)?.sealed);
  }

  /** Only one process has the file open, so there is no other writer. */
  onForeignWrite(): () => void {
    return () => undefined;
  }

  exchange(): Promise<readonly string[]> {
    return Promise.resolve([]);
  }

  close(): Promise<void> {
    this.#db.close();
    return Promise.resolve();
  }

  #access(): Access {
    this.#tokens ??= this.#all<TokenRow>("select * from token order by secret_sha256").map(tokenOf);
    return { operators: this.#operators(), tokens: this.#tokens, secrets: this.#secrets() };
  }

  #secrets(): readonly SealedSecret[] {
    const rows = this.#all<SealedSecret>("select name, sealed from secret order by name");
    return rows.map(({ name, sealed }) => ({ name, sealed }));
  }

  #operators(): readonly OperatorRecord[] {
    const rows = this.#all<RecordRow>("select record from operator order by name");
    return rows.map((row) => JSON.parse(row.record) as OperatorRecord);
  }

  #token(secretSha256: string): TokenRecord | undefined {
    const row = this.#one<TokenRow>("select * from token where secret_sha256 = ?", secretSha256);
    return row === undefined ? undefined : tokenOf(row);
  }

  #host(name: string): HostRecord | undefined {
    const row = this.#one<RecordRow>("select record from host where name = ?", name);
    return row === undefined ? undefined : (JSON.parse(row.record) as HostRecord);
  }

  readonly #sizeOf = (group: string): number => {
    const sql = "select count(*) as size from host where json_extract(record, '$.group.name') = ?";
    return this.#one<{ size: number }>(sql, group)?.size ?? 0;
  };

  #putHost(host: HostRecord): void {
    this.#run("insert or replace into host values (?, ?)", [host.name, JSON.stringify(host)]);
  }

  #position(): Position {
    const position = this.#one<Position>("select epoch, version from position");
    assert(position !== undefined, "the store has a position from the moment it is made");
    return position;
  }

  #one<Row>(sql: string, ...values: SQLInputValue[]): Row | undefined {
    return this.#all<Row>(sql, ...values)[0];
  }

  #all<Row>(sql: string, ...values: SQLInputValue[]): Row[] {
    return this.#statement(sql).all(...values) as Row[];
  }

  #run(sql: string, values: readonly SQLInputValue[] = []): void {
    this.#statement(sql).run(...values);
  }

  #statement(sql: string): StatementSync {
    const made = this.#statements.get(sql) ?? this.#db.prepare(sql);
    this.#statements.set(sql, made);
    return made;
  }

  /**
   * Runs atomically. Takes the write lock at the start, so that no other writer can change what it
   * has read.
   */
  #transaction<T>(run: () => T): T {
    if (this.rollback !== undefined) throw this.rollback;
    this.#db.exec("begin immediate");
    try {
      const result = run();
      this.#db.exec("commit");
      return result;
    } catch (error) {
      if (this.#db.isTransaction) this.#db.exec("rollback");
      throw diskFaultOf(error) ?? error;
    } finally {
      this.#tokens = undefined;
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

function tokenOf({ record, used_at_ms: usedAtMs }: TokenRow): TokenRecord {
  const token = JSON.parse(record) as TokenRecord;
  return usedAtMs === null ? token : { ...token, usedAtMs };
}
