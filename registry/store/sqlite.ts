// The embedded Store: one SQLite file in WAL mode with synchronous=FULL, so a commit is on disk
// when it returns. EXCLUSIVE locking makes a second server fail at startup instead of diverging
// later. node:sqlite is available in both Bun and Deno.

import { DatabaseSync, type SQLInputValue, type StatementSync } from "node:sqlite";
import type { AuditLogName, LoggedRecord } from "#agent/api/operator/audit.ts";
import { serviceKey, taskKey } from "#agent/api/operator/discovered.ts";
import { assert } from "#agent/base/assert.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { revocationKey } from "#registry/revocation/ended-identities.ts";
import { type AuditDetail, type AuditSearch, auditAfter, searchAudit } from "./audit/reader.ts";
import {
  type AuditAppend,
  type AuditEntry,
  type AuditSegments,
  appendOfChange,
  appendOfRestore,
  appendTo,
  droppedBy,
  EMPTY_HEAD,
  type Segment,
} from "./audit/segments.ts";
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
  Commit,
  HostRecord,
  JoinVerdict,
  MeshState,
  OperatorRecord,
  Position,
  RevocationChange,
  SealedSecret,
  Store,
  TokenRecord,
  TokenRefusal,
  TokenUse,
} from "./store.ts";
import {
  type AccessRows,
  DEAD_TOKEN_RETENTION_MS,
  type EditsRewrite,
  hostOfUse,
  keyOf,
  keyText,
  type OnNewEpoch,
  type OperatorAccess,
  StoreDiskFault,
  UNDO_CHANGES_MAX,
} from "./store.ts";

const SCHEMA_VERSION = 8;

const SCHEMA = `
create table position (id integer primary key check (id = 0), epoch integer not null, version integer not null) strict;
create table resource (key text primary key, document text not null, revision integer not null) strict, without rowid;
create table host (name text primary key, record text not null) strict, without rowid;
create table token (secret_sha256 text primary key, record text not null, expires_at_ms integer not null,
  used_at_ms integer) strict, without rowid;
create table operator (name text primary key, record text not null) strict, without rowid;
create table allocation (service text primary key, idx integer not null unique, freed_at_ms integer,
  source text) strict, without rowid;
-- The segment with a log's highest start is its head.
create table audit (log text not null, start integer not null, segment text not null, primary key (log, start)) strict;
create table undo_edits (version integer primary key, sealed text not null) strict;
create table discovered (name text primary key, record text not null) strict, without rowid;
create table task (name text primary key, record text not null) strict, without rowid;
create table staged (name text primary key, record text not null) strict, without rowid;
create table revocation (name text primary key, record text not null) strict, without rowid;
create table secret (name text primary key, sealed text not null) strict, without rowid;
${MODULE_TABLE}
${QUOTA_SCHEMA}
-- Each join counts its group's members.
create index host_group on host (json_extract(record, '$.group.name'));
`;

interface RecordRow {
  readonly record: string;
}
interface TokenRow extends RecordRow {
  readonly used_at_ms: number | null;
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
    this.#db = new DatabaseSync(config.path);
    try {
      this.#db.exec("pragma locking_mode = exclusive");
      this.#db.exec("pragma journal_mode = wal");
      this.#db.exec("pragma synchronous = full");
      const check = this.#one<{ quick_check: string }>("pragma quick_check(1)")?.quick_check;
      if (check !== "ok") throw new Error(`the database is malformed: ${check}`);
      this.#open(config.epoch, config.replaceEpoch === true, config.onNewEpoch);
    } catch (cause) {
      this.#db.close();
      throw cause;
    }
    this.#state = new SqliteState(this.#db);
    this.quotas = new SqliteQuotas(this.#db, (run) => this.#transaction(run));
  }

  /** Writes nothing to an existing store, so that a server starts on a full disk. */
  #open(epoch: number, replaceEpoch: boolean, onNewEpoch?: OnNewEpoch): void {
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
        const restored = this.#position();
        if (onNewEpoch) this.#writeAccess(onNewEpoch(this.#access(), restored));
        this.#run("update position set epoch = max(epoch + 1, ?)", [epoch]);
        this.#append(appendOfRestore(restored, epoch * 1_000), this.#position());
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
      this.#writeRevocations(change);
      this.#writeStaged(change);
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

  #writeRevocations({ putRevocations = [], removeRevocations = [] }: RevocationChange): void {
    for (const key of removeRevocations) this.#run("delete from revocation where name = ?", [key]);
    for (const one of putRevocations) {
      const row = [revocationKey(one), JSON.stringify(one)];
      this.#run("insert or replace into revocation values (?, ?)", row);
    }
  }

  #writeStaged({ putStaged = [], removeStaged = [] }: Commit): void {
    for (const id of removeStaged) this.#run("delete from staged where name = ?", [id]);
    for (const one of putStaged)
      this.#run("insert or replace into staged values (?, ?)", [one.id, JSON.stringify(one)]);
  }

  #record(entry: AuditEntry, version: number): void {
    this.#append(appendOfChange(entry), { epoch: this.#position().epoch, version });
  }

  #append(append: AuditAppend, position: Position): void {
    const { log, drafts } = append;
    if (drafts.length === 0) return;
    const { head, closed } = appendTo(this.#head(log), append, position);
    for (const start of closed ? droppedBy(closed, this.#starts(log)) : [])
      this.#run("delete from audit where log = ? and start = ?", [log, start]);
    for (const segment of closed ? [closed, head] : [head]) {
      const row = [log, segment.before.size, JSON.stringify(segment)];
      this.#run("insert or replace into audit values (?, ?, ?)", row);
    }
  }

  #saveEdits(sealed: string, version: number): void {
    this.#run("insert or replace into undo_edits values (?, ?)", [version, sealed]);
    const newestDropped = "select version from undo_edits order by version desc limit 1 offset ?";
    this.#run(`delete from undo_edits where version <= (${newestDropped})`, [UNDO_CHANGES_MAX]);
  }

  addToken(
    token: TokenRecord,
    action?: string,
    check?: (access: OperatorAccess) => void,
  ): Promise<void> {
    this.#transaction(() => {
      check?.({ operators: this.#operators(), secrets: this.#secrets() });
      this.#run("delete from token where expires_at_ms < ?", [
        token.createdAtMs - DEAD_TOKEN_RETENTION_MS,
      ]);
      this.#insertToken(token);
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
      const { verdicts, putHosts, putTokens, putRevocations, audit } = planJoins(uses, {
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
      this.#writeRevocations({ putRevocations });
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
      this.#writeAccess(computed.value);
      if (computed.value.actions.length === 0) return computed;
      const version = this.#position().version + 1;
      this.#record(computed.value, version);
      this.#run("update position set version = ?", [version]);
      return computed;
    });
    return Promise.resolve(result);
  }

  #writeAccess(rows: AccessRows): void {
    const { removeOperators, putOperators, removeTokens, putTokens = [] } = rows;
    for (const name of removeOperators) this.#run("delete from operator where name = ?", [name]);
    for (const operator of putOperators) {
      const row = [operator.name, JSON.stringify(operator)];
      this.#run("insert or replace into operator values (?, ?)", row);
    }
    for (const hash of removeTokens) this.#run("delete from token where secret_sha256 = ?", [hash]);
    for (const token of putTokens) this.#insertToken(token);
    const { removeSecrets = [], putSecrets = [] } = rows;
    for (const name of removeSecrets) this.#run("delete from secret where name = ?", [name]);
    for (const { name, sealed } of putSecrets)
      this.#run("insert or replace into secret values (?, ?)", [name, sealed]);
  }

  #insertToken(token: TokenRecord): void {
    this.#run("insert into token values (?, ?, ?, null)", [
      token.secretSha256,
      JSON.stringify(token),
      token.expiresAtMs,
    ]);
  }

  audit(countMax: number, search: AuditSearch = {}): Promise<readonly LoggedRecord[]> {
    return searchAudit(this.auditSegments, countMax, search);
  }

  auditAfter(
    version: number,
    versionsMax: number,
    detail: AuditDetail = {},
  ): Promise<readonly LoggedRecord[]> {
    return auditAfter(this.auditSegments, version, versionsMax, detail);
  }

  appendAudit(append: AuditAppend): Promise<void> {
    this.#transaction(() => this.#append(append, this.#position()));
    return Promise.resolve();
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
    const row = this.#one<{ segment: string }>(sql, ...values);
    return row && JSON.parse(row.segment);
  }

  sealedEdits(version: number): Promise<string | undefined> {
    const sql = "select sealed from undo_edits where version = ?";
    return Promise.resolve(this.#one<{ sealed: string }>(sql, version)?.sealed);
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
