// The logic of the Store: commits, tokens, joins and access. Reads come from memory. A backend
// (sqlite.ts, consul.ts) extends this class, stores rows, and knows no table
// (docs/design/config-server.md). test/contract/store.contract.ts tests it on both.

import { err, ok, type Result } from "#agent/base/result.ts";
import { type AuditDetail, type AuditSearch, auditAfter, searchAudit } from "./audit/reader.ts";
import type { AuditEntry, AuditSegments } from "./audit/segments.ts";
import { planJoins } from "./joins.ts";
import { requirementChanges } from "./requirements.ts";
import { findRow } from "./sorted-rows.ts";
import {
  type Access,
  type AccessChange,
  type Commit,
  DEAD_TOKEN_RETENTION_MS,
  type HostRecord,
  type JoinVerdict,
  type MeshState,
  type OperatorAccess,
  type Position,
  type RowChange,
  type SealedSecret,
  type StoreUnavailable,
  TABLES,
  type TableChanges,
  type Tables,
  type TokenRecord,
  type TokenUse,
  type UptimeChange,
  type UptimeRecord,
} from "./store.ts";
import { allRows, commitChanges } from "./tables.ts";

/** The complete state at one position. */
export interface Replica {
  readonly head: Position;
  readonly tables: Tables;
}

export interface RowWrite<T> {
  readonly changes: TableChanges;
  /** Present if agents can see the write: the version rises, and the audit log records why. */
  readonly audit: (AuditEntry & Pick<Commit, "sealedEdits">) | undefined;
  /** The result for the caller. */
  readonly value: T;
}

export type WritePlan<T, E> = (replica: Replica) => Result<RowWrite<T>, E>;

/** The interface Store documents the public methods. */
export abstract class RowStore {
  abstract readonly auditSegments: AuditSegments;
  abstract rollback: StoreUnavailable | undefined;
  protected abstract replica: Replica;

  /**
   * Stores the rows and their audit record atomically and durably, and then updates the replica.
   * Calls `plan` again if another server wrote first. Rejects with StoreUnavailable.
   */
  protected abstract write<T, E>(plan: WritePlan<T, E>): Promise<Result<T, E>>;

  /** Loads the writes of other servers. Rejects with StoreUnavailable. */
  protected abstract catchUp(): Promise<void>;

  async position(): Promise<Position> {
    const { epoch, version } = this.replica.head;
    return { epoch, version };
  }

  async confirmedPosition(): Promise<Position> {
    await this.catchUp();
    if (this.rollback !== undefined) throw this.rollback;
    return this.position();
  }

  async state(): Promise<MeshState> {
    const { epoch, version } = this.replica.head;
    const {
      operators: _operators,
      tokens: _tokens,
      uptime: _uptime,
      ...tables
    } = this.replica.tables;
    return { epoch, version, ...tables };
  }

  rows(): readonly RowChange[] {
    return allRows(this.replica.tables);
  }

  commit(change: Commit): Promise<Result<Position, "conflict">> {
    return this.write<Position, "conflict">(({ head, tables }) => {
      if (head.version !== change.expectVersion) return err("conflict");
      const version = head.version + 1;
      const changes = {
        ...commitChanges(change, version),
        ...requirementChanges(change, tables.requirements),
      };
      return ok({ changes, audit: change, value: { epoch: head.epoch, version } });
    });
  }

  async addToken(token: TokenRecord, action?: string, check?: (access: OperatorAccess) => void) {
    const { createdBy: user, createdAtMs: atMs } = token;
    const actions = action === undefined ? [] : [action];
    await this.changeAccess((access) => {
      check?.(access);
      const removeTokens = access.tokens
        .filter(({ expiresAtMs }) => expiresAtMs < atMs - DEAD_TOKEN_RETENTION_MS)
        .map(TABLES.tokens);
      return ok({ putTokens: [token], removeTokens, user, actions, atMs });
    });
  }

  async token(secretSha256: string): Promise<TokenRecord | undefined> {
    return findRow(this.replica.tables.tokens, TABLES.tokens, secretSha256);
  }

  async checkToken(use: TokenUse): Promise<JoinVerdict> {
    const check = () => planJoins([use], this.replica.tables).verdicts[0] as JoinVerdict;
    const verdict = check();
    if (verdict.ok) return verdict;
    await this.catchUp(); // Another server may have created the token a moment ago.
    return check();
  }

  async useTokens(uses: readonly TokenUse[]): Promise<readonly JoinVerdict[]> {
    const result = await this.write(({ tables }) => {
      const { verdicts, audit, ...changes } = planJoins(uses, tables);
      if (!verdicts.some((verdict) => verdict.ok)) return err(verdicts);
      return ok({ changes, audit, value: verdicts });
    });
    return result.ok ? result.value : result.error;
  }

  async host(name: string): Promise<HostRecord | undefined> {
    return findRow(this.replica.tables.hosts, TABLES.hosts, name);
  }

  uptime(): UptimeRecord | undefined {
    return uptimeOf(this.replica);
  }

  async changeUptime(compute: UptimeChange): Promise<void> {
    await this.write<undefined, "unchanged">((replica) => {
      const record = compute(uptimeOf(replica), replica.head.epoch);
      if (record === undefined) return err("unchanged");
      return ok({ changes: { putUptime: [record] }, audit: undefined, value: undefined });
    });
  }

  async operators(): Promise<Tables["operators"]> {
    return this.replica.tables.operators;
  }

  async access(): Promise<Access> {
    return accessOf(this.replica.tables);
  }

  async secret(name: string): Promise<SealedSecret | undefined> {
    return findRow(this.replica.tables.secrets, TABLES.secrets, name);
  }

  changeAccess<E extends string>(compute: (access: Access) => Result<AccessChange, E>) {
    return this.write<AccessChange, E>(({ tables }) => {
      const computed = compute(accessOf(tables));
      if (!computed.ok) return computed;
      const { value } = computed;
      return ok({ changes: value, audit: value.actions.length > 0 ? value : undefined, value });
    });
  }

  audit(countMax: number, search: AuditSearch = {}) {
    return searchAudit(this.auditSegments, countMax, search);
  }

  auditAfter(version: number, versionsMax: number, detail: AuditDetail = {}) {
    return auditAfter(this.auditSegments, version, versionsMax, detail);
  }
}

const uptimeOf = ({ head, tables }: Replica): UptimeRecord | undefined =>
  tables.uptime.find(({ epoch }) => epoch === head.epoch);

export const accessOf = ({ operators, tokens, secrets }: Tables): Access => ({
  operators,
  tokens,
  secrets,
});
