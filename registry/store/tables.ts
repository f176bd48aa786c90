// Converts between the tables of store.ts and the rows that a backend stores. Names no table. Pure.

import { VERSION } from "#agent/base/release.ts";
import { whyTooNew } from "./requirements.ts";
import { withRows } from "./sorted-rows.ts";
import {
  type Commit,
  keyText,
  type MeshRows,
  type RowChange,
  StoreUnavailable,
  TABLES,
  type Table,
  type TableChanges,
  type Tables,
} from "./store.ts";

const tableNames = () => Object.keys(TABLES) as Table[];
const keyFunction = (table: Table) => TABLES[table] as (row: unknown) => string;

/**
 * Rows are not validated, because one of the mesh's servers wrote them. Throws StoreUnavailable if
 * they need a later release. With `before`, the rows are changes to it.
 */
export function buildTables(rows: readonly RowChange[], before?: Tables): Tables {
  const empty = Object.fromEntries(tableNames().map((table) => [table, []]));
  const tables: Tables = applyRows(before ?? (empty as Record<Table, never[]>), rows);
  const [unknown] = rows.find(([table]) => !Object.hasOwn(TABLES, table)) ?? [];
  const reason =
    whyTooNew(tables.requirements) ??
    (unknown && `the store has the table ${unknown}, which this meshctl ${VERSION} does not know`);
  if (reason !== undefined) throw new StoreUnavailable(reason, NEWER_STORE_HINT);
  return tables;
}

export const NEWER_STORE_HINT =
  "run the release that wrote it, or restore a backup from before the upgrade";

/** Unchanged tables and rows retain their object identity. */
export function applyRows<T extends Partial<Tables>>(tables: T, rows: readonly RowChange[]): T {
  const changed: Partial<Record<Table, readonly unknown[]>> = {};
  for (const [table, changes] of Map.groupBy(rows, ([table]) => table)) {
    if (!Object.hasOwn(TABLES, table)) continue;
    const put = changes.map(([, , value]) => value).filter((value) => value !== undefined);
    const remove = changes.filter(([, , value]) => value === undefined).map(([, key]) => key);
    changed[table] = withRows<unknown>(tables[table] ?? [], keyFunction(table), put, remove);
  }
  return { ...tables, ...changed };
}

/** Removals come first, because a later row with the same key wins. */
export const changedRows = (changes: TableChanges): RowChange[] =>
  tableNames().flatMap((table) => {
    const name = (table.charAt(0).toUpperCase() + table.slice(1)) as Capitalize<Table>;
    const keys = changes[`remove${name}`] ?? [];
    const removals = keys.map((key): RowChange => [table, key, undefined]);
    return [...removals, ...withKeys(table, changes[`put${name}`] ?? [])];
  });

/** Adds a commit's resources to its other rows. `revision` is the version that it creates. */
export const commitChanges = (
  change: MeshRows & Pick<Commit, "put" | "remove">,
  revision: number,
): TableChanges => ({
  ...change,
  putResources: change.put.map((document) => ({ document, revision })),
  removeResources: change.remove.map(keyText),
});

export const allRows = (tables: Tables): RowChange[] =>
  tableNames().flatMap((table) => withKeys(table, tables[table]));

const withKeys = (table: Table, values: readonly unknown[]): RowChange[] =>
  values.map((value) => [table, keyFunction(table)(value), value]);
