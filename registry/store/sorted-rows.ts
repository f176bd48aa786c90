// Updates a table that is an array sorted by key, as the stores return them. Unchanged rows retain
// their object identity, which caches rely on.
import { lowerBound } from "#agent/base/binary-search.ts";

/** Up to this many changes, a binary search for each is cheaper than a sort of the whole table. */
const SEARCHED_CHANGES_MAX = 64;

/** A new array, or `rows` itself if there is no change. Removals come first. */
export function withRows<T>(
  rows: readonly T[],
  keyOf: (row: T) => string,
  put: readonly T[] = [],
  remove: readonly string[] = [],
): readonly T[] {
  const count = put.length + remove.length;
  if (count === 0) return rows;
  if (count > SEARCHED_CHANGES_MAX) {
    const byKey = new Map(rows.map((row) => [keyOf(row), row]));
    for (const key of remove) byKey.delete(key);
    for (const row of put) byKey.set(keyOf(row), row);
    return [...byKey.keys()].sort().map((key) => byKey.get(key) as T);
  }
  const changed = [...rows];
  const replace = (key: string, ...by: T[]): void => {
    const low = lowerBound(changed, (row) => keyOf(row) < key);
    const found = changed[low];
    changed.splice(low, found !== undefined && keyOf(found) === key ? 1 : 0, ...by);
  };
  for (const key of remove) replace(key);
  for (const row of put) replace(keyOf(row), row);
  return changed;
}

export function findRow<T>(
  rows: readonly T[],
  keyOf: (row: T) => string,
  key: string,
): T | undefined {
  const found = rows[lowerBound(rows, (row) => keyOf(row) < key)];
  return found !== undefined && keyOf(found) === key ? found : undefined;
}
