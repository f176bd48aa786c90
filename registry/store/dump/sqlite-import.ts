// Creates an embedded store from a dump.
import { DatabaseSync, type SQLInputValue } from "node:sqlite";
import type { Table } from "#registry/store/consul-pages.ts";
import { copyQuotas } from "#registry/store/quota/quota-store.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import type {
  Allocation,
  SealedSecret,
  StoredResource,
  TokenRecord,
} from "#registry/store/store.ts";
import type { StoreDump } from "./store-dump.ts";

const asRecord = (value: unknown): SQLInputValue[] => [JSON.stringify(value)];

/** Each table's columns after the key, as in the schema of sqlite.ts. */
const COLUMNS: Readonly<Record<Table, (value: never) => SQLInputValue[]>> = {
  resource: ({ document, revision }: StoredResource) => [JSON.stringify(document), revision],
  host: asRecord,
  allocation: ({ index, freedAtMs, source }: Allocation) => [
    index,
    freedAtMs ?? null,
    source ?? null,
  ],
  token: (token: TokenRecord) => [JSON.stringify(token), token.expiresAtMs, token.usedAtMs ?? null],
  operator: asRecord,
  discovered: asRecord,
  task: asRecord,
  staged: asRecord,
  revocation: asRecord,
  secret: ({ sealed }: SealedSecret) => [sealed],
};

/** `path` must not exist. Rejects if the dump does not fit the schema. */
export async function importDump(
  path: string,
  { position, rows, audit, undo, modules, quotas }: StoreDump,
  moduleOf: (sha256: string) => Uint8Array | undefined,
): Promise<void> {
  const store = new SqliteStore({ path, epoch: position.epoch });
  try {
    for (const { sha256, storedAtMs } of modules) {
      const bytes = moduleOf(sha256);
      if (bytes !== undefined) await store.modules.write(sha256, bytes, storedAtMs);
    }
    const readHead = async () => ({ text: quotas.head, revision: 0 });
    await copyQuotas(
      { readHead, readSegments: async () => new Map(quotas.segments) },
      store.quotas,
    );
  } finally {
    await store.close();
  }
  const db = new DatabaseSync(path);
  const insert = (table: string, ...values: SQLInputValue[]): void =>
    void db.prepare(`insert into ${table} values (${values.map(() => "?")})`).run(...values);
  try {
    db.exec("begin");
    db.prepare("update position set version = ?").run(position.version);
    for (const [table, key, value] of rows) {
      if (!Object.hasOwn(COLUMNS, table))
        throw new Error("the backup has an unknown table: run the meshctl that wrote it");
      insert(table, key, ...COLUMNS[table](value as never));
    }
    for (const [log, segment] of audit)
      insert("audit", log, segment.before.size, JSON.stringify(segment));
    for (const row of undo) insert("undo_edits", ...row);
    db.exec("commit");
  } finally {
    db.close();
  }
}
