// The Store implementation on Consul. Several config servers on one Consul act as one logical
// server. Reads come from an in-memory replica. Writes use compare-and-set, so a write computed
// from a stale state fails instead of overwriting. While Consul is unavailable, reads return the
// last known state and writes are rejected.

import type { LoggedRecord } from "#agent/api/operator/audit.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { type AuditDetail, type AuditSearch, auditAfter, searchAudit } from "./audit/reader.ts";
import type { AuditAppend, AuditSegments } from "./audit/segments.ts";
import { ConsulExchange } from "./consul-exchange.ts";
import type { RowChange } from "./consul-pages.ts";
import {
  accessOf,
  forgetDeadTokens,
  rowOfRevocation,
  rowsOfAccess,
  rowsOfCommit,
} from "./consul-rows.ts";
import { ConsulState, type ConsulStoreConfig, type ConsulStoreDeps } from "./consul-state.ts";
import type { MeshTables } from "./consul-tables.ts";
import { planJoins } from "./joins.ts";
import { consulModules } from "./modules/consul-modules.ts";
import type { ModuleStore } from "./modules/module-store.ts";
import { ConsulQuotas } from "./quota/consul.ts";
import { Sealer } from "./seal.ts";
import type {
  Access,
  AccessChange,
  Commit,
  EditsRewrite,
  ExchangeTopic,
  HostRecord,
  JoinVerdict,
  MeshState,
  OperatorAccess,
  OperatorRecord,
  Position,
  SealedSecret,
  Store,
  StoreUnavailable,
  TokenRecord,
  TokenUse,
} from "./store.ts";

export class ConsulStore implements Store {
  readonly modules: ModuleStore;
  readonly quotas: ConsulQuotas;
  readonly #state: ConsulState;
  readonly #exchanges: Readonly<Record<ExchangeTopic, ConsulExchange>>;

  private constructor(
    state: ConsulState,
    modules: ModuleStore,
    exchangeOf: (topic: ExchangeTopic) => ConsulExchange,
    quotas: ConsulQuotas,
  ) {
    this.quotas = quotas;
    this.#state = state;
    this.modules = modules;
    this.#exchanges = { rollouts: exchangeOf("rollouts"), servers: exchangeOf("servers") };
  }

  /**
   * Loads the state from Consul, or initializes it if Consul never had one. Throws
   * StoreUnavailable.
   */
  static async open(config: ConsulStoreConfig, deps: ConsulStoreDeps): Promise<ConsulStore> {
    const state = await ConsulState.open(config, deps);
    const sealer = new Sealer(config.sealKey);
    return new ConsulStore(
      state,
      consulModules(config.prefix, deps.consul),
      (topic) => new ConsulExchange(config.prefix, topic, { ...deps, sealer }),
      new ConsulQuotas(config.prefix, { ...deps, sealer }),
    );
  }

  position(): Promise<Position> {
    const { epoch, version } = this.#state.loaded.head;
    return Promise.resolve({ epoch, version });
  }

  async confirmedPosition(): Promise<Position> {
    await this.#state.refresh();
    return this.position();
  }

  expectAtLeast(position: Position): Promise<void> {
    return this.#state.expectAtLeast(position);
  }

  get rollback(): StoreUnavailable | undefined {
    return this.#state.rollback;
  }

  state(): Promise<MeshState> {
    const { head, tables } = this.#state.loaded;
    const { resources, hosts, allocations, discovered, tasks, revocations, secrets } = tables;
    const { epoch, version } = head;
    return Promise.resolve({
      epoch,
      version,
      resources,
      hosts,
      allocations,
      discovered,
      tasks,
      revocations,
      staged: tables.staged,
      secrets,
    });
  }

  async commit(change: Commit): Promise<Result<Position, "conflict">> {
    return this.#state.write<Position, "conflict">(({ head, tables }) => {
      if (head.version !== change.expectVersion) return err("conflict");
      const { user, actions, atMs, isByWriter, sealedEdits } = change;
      return ok({
        rows: rowsOfCommit(change, tables, head.version + 1),
        audit: { user, actions, atMs, isByWriter, sealedEdits },
        value: (position) => position,
      });
    });
  }

  async addToken(
    token: TokenRecord,
    action?: string,
    check?: (access: OperatorAccess) => void,
  ): Promise<void> {
    await this.#state.write<undefined, never>(({ tables }) => {
      check?.(tables);
      const rows: RowChange[] = [
        ...forgetDeadTokens(tables.tokens, token.createdAtMs),
        ["token", token.secretSha256, token],
      ];
      const { createdBy: user, createdAtMs: atMs } = token;
      const audit = action === undefined ? {} : { audit: { user, actions: [action], atMs } };
      return ok({ rows, ...audit, value: () => undefined });
    });
  }

  token(secretSha256: string): Promise<TokenRecord | undefined> {
    return Promise.resolve(this.#state.loaded.tables.tokens.get(secretSha256));
  }

  checkToken(use: TokenUse): Promise<JoinVerdict> {
    return this.#state.validate(({ tables }) => joinsIn(tables, [use]).verdicts[0] as JoinVerdict);
  }

  async useToken(use: TokenUse): Promise<JoinVerdict> {
    return (await this.useTokens([use]))[0] as JoinVerdict;
  }

  async useTokens(uses: readonly TokenUse[]): Promise<readonly JoinVerdict[]> {
    let verdicts: readonly JoinVerdict[] = [];
    await this.#state.write<undefined, "all_refused">(({ tables }) => {
      const { putHosts, putTokens, audit, ...plan } = joinsIn(tables, uses);
      verdicts = plan.verdicts;
      if (!verdicts.some((verdict) => verdict.ok)) return err("all_refused");
      const rows = [
        ...putHosts.map((host): RowChange => ["host", host.name, host]),
        ...plan.putRevocations.map(rowOfRevocation),
        ...putTokens.map((token): RowChange => ["token", token.secretSha256, token]),
      ];
      return ok({ rows, ...(audit === undefined ? {} : { audit }), value: () => undefined });
    });
    return verdicts;
  }

  host(name: string): Promise<HostRecord | undefined> {
    return Promise.resolve(this.#state.loaded.tables.hostsByName.get(name));
  }

  operators(): Promise<readonly OperatorRecord[]> {
    return Promise.resolve(this.#state.loaded.tables.operators);
  }

  access(): Promise<Access> {
    return Promise.resolve(accessOf(this.#state.loaded.tables));
  }

  secret(name: string): Promise<SealedSecret | undefined> {
    return Promise.resolve(this.#state.loaded.tables.secrets.find((one) => one.name === name));
  }

  changeAccess<E extends string>(
    compute: (access: Access) => Result<AccessChange, E>,
  ): Promise<Result<AccessChange, E>> {
    return this.#state.write<AccessChange, E>(({ tables }) => {
      const computed = compute(accessOf(tables));
      if (!computed.ok) return computed;
      const { user, actions, atMs } = computed.value;
      return ok({
        rows: rowsOfAccess(computed.value),
        ...(actions.length === 0 ? {} : { audit: { user, actions, atMs } }),
        value: () => computed.value,
      });
    });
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
    return this.#state.appendAudit(append);
  }

  get auditSegments(): AuditSegments {
    return this.#state.auditSegments;
  }

  sealedEdits(version: number): Promise<string | undefined> {
    return this.#state.sealedEdits(version);
  }

  undoVersions(): Promise<readonly number[]> {
    return this.#state.undoVersions();
  }

  rewriteSealedEdits(rewrite: EditsRewrite): Promise<void> {
    return this.#state.rewriteSealedEdits(rewrite);
  }

  onForeignWrite(listener: () => void): () => void {
    return this.#state.onForeignWrite(listener);
  }

  exchange(text: string, topic: ExchangeTopic = "rollouts"): Promise<readonly string[]> {
    return this.#exchanges[topic].exchange(text);
  }

  async close(): Promise<void> {
    await Promise.all(Object.values(this.#exchanges).map((exchange) => exchange.end()));
    await this.#state.close();
  }
}

const joinsIn = ({ tokens, hosts, hostsByName }: MeshTables, uses: readonly TokenUse[]) =>
  planJoins(uses, {
    token: (secretSha256) => tokens.get(secretSha256),
    host: (name) => hostsByName.get(name),
    sizeOf: (name) => hosts.filter(({ group }) => group?.name === name).length,
  });
