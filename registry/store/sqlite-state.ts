// In-memory mirror of the embedded store's tables, so that reading the state costs only the rows
// changed since the last read. Temporary triggers record each changed key. They belong to this
// connection, do not modify the file, and roll back with a transaction.
import type { DatabaseSync } from "node:sqlite";
import {
  type DiscoveredService,
  type DiscoveredTask,
  serviceKey,
  taskKey,
} from "#agent/api/operator/discovered.ts";
import type { Revocation } from "#agent/api/session/revocations.ts";
import { revocationKey } from "#registry/revocation/ended-identities.ts";
import { withRows } from "./sorted-rows.ts";
import {
  type Allocation,
  type HostRecord,
  keyOf,
  keyText,
  type MeshState,
  type StagedRecord,
  type StoredResource,
} from "./store.ts";

type Row = { readonly [column: string]: unknown };

export class SqliteState {
  readonly #db: DatabaseSync;
  readonly #resources: () => readonly StoredResource[];
  readonly #hosts: () => readonly HostRecord[];
  readonly #allocations: () => readonly Allocation[];
  readonly #discovered: () => readonly DiscoveredService[];
  readonly #revocations: () => readonly Revocation[];
  readonly #staged: () => readonly StagedRecord[];
  readonly #tasks: () => readonly DiscoveredTask[];

  /** The tables must exist. */
  constructor(db: DatabaseSync) {
    this.#db = db;
    db.exec("pragma temp_store = memory");
    this.#resources = this.#mirror("resource", "key", resourceOf, ({ document }) =>
      keyText(keyOf(document)),
    );
    this.#hosts = this.#mirror("host", "name", recordOf<HostRecord>, ({ name }) => name);
    this.#allocations = this.#mirror("allocation", "idx", allocationOf, ({ index }) =>
      padded(index),
    );
    this.#discovered = this.#mirror("discovered", "name", recordOf<DiscoveredService>, serviceKey);
    this.#revocations = this.#mirror("revocation", "name", recordOf<Revocation>, revocationKey);
    this.#staged = this.#mirror("staged", "name", recordOf<StagedRecord>, ({ id }) => id);
    this.#tasks = this.#mirror("task", "name", recordOf<DiscoveredTask>, taskKey);
  }

  /** Call it outside of transactions. All callers share the rows, and must not modify them. */
  read(): Omit<MeshState, "epoch" | "version" | "secrets"> {
    return {
      resources: this.#resources(),
      hosts: this.#hosts(),
      allocations: this.#allocations(),
      discovered: this.#discovered(),
      staged: this.#staged(),
      tasks: this.#tasks(),
      revocations: this.#revocations(),
    };
  }

  /** Returns a reader of the tables' rows, sorted by `column`. `keyOfRow` gives that column's value as text. */
  #mirror<T>(
    table: string,
    column: string,
    parse: (row: Row) => T,
    keyOfRow: (row: T) => string,
  ): () => readonly T[] {
    const changed = `changed_${table}`;
    this.#db.exec(`create temp table ${changed} (id)`);
    this.#db.exec(`insert into ${changed} select ${column} from ${table}`);
    for (const [event, ids] of Object.entries(EVENTS))
      this.#db.exec(
        `create temp trigger ${table}_${event} after ${event} on ${table} begin
           insert into ${changed} values ${ids.map((id) => `(${id}.${column})`).join()}; end`,
      );
    const [readIds, readRows, clear] = [
      this.#db.prepare(`select distinct id from ${changed}`),
      this.#db.prepare(`select * from ${table} where ${column} in ${changed}`),
      this.#db.prepare(`delete from ${changed}`),
    ];
    let rows: readonly T[] = [];
    return () => {
      const keys = readIds
        .all()
        .map(({ id }) => (typeof id === "number" ? padded(id) : String(id)));
      if (keys.length === 0) return rows;
      rows = withRows(rows, keyOfRow, readRows.all().map(parse), keys);
      clear.run();
      return rows;
    };
  }
}

const EVENTS = { insert: ["new"], update: ["old", "new"], delete: ["old"] };

const padded = (index: number): string => String(index).padStart(10, "0");

const recordOf = <T>({ record }: Row): T => JSON.parse(record as string) as T;

const resourceOf = ({ document, revision }: Row): StoredResource => ({
  document: JSON.parse(document as string),
  revision: revision as number,
});

function allocationOf({ service, idx, freed_at_ms: freedAtMs, source }: Row): Allocation {
  const allocation = {
    service: service as string,
    index: idx as number,
    ...(source === null ? {} : { source: source as string }),
  };
  return freedAtMs === null ? allocation : { ...allocation, freedAtMs: freedAtMs as number };
}
