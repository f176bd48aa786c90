// Derives values from the immutable lists of a mesh's versions, which share their unchanged rows. A
// small change then costs a comparison of pointers, and reads only its own rows. Every result depends
// on its arguments alone, so all servers of one process may share these caches.

import { addTo } from "#agent/base/add-to.ts";
import { lowerBound } from "#agent/base/binary-search.ts";

/** The stored version, a candidate, and both with pending changes or derived Workloads. */
const VERSIONS_MAX = 4;
/** With more changed rows, a result is computed from nothing. */
const EDITS_MAX = 64;
/** An index shares its map with the last one, until this many keys differ. */
const PATCHED_KEYS_MAX = 512;
const NONE: readonly never[] = [];

/** Remembers the results for the last few arguments, which it compares by identity. */
export function memo<Args extends readonly unknown[], R>(compute: (...args: Args) => R) {
  let recent: { readonly args: Args; readonly result: R }[] = [];
  return (...args: Args): R => {
    const found = recent.find((one) => one.args.every((arg, i) => arg === args[i]));
    const entry = found ?? { args, result: compute(...args) };
    if (entry !== recent[0]) recent = withNewest(recent, entry);
    return entry.result;
  };
}

const withNewest = <T>(recent: readonly T[], entry: T): T[] =>
  [entry, ...recent.filter((one) => one !== entry)].slice(0, VERSIONS_MAX);

/** Returns `(rows) => rows.map(convert)`. A list always gets the same array. */
export const mapper = <T, U>(convert: (row: T) => U) =>
  incremental<T, readonly U[]>(
    (rows) => rows.map(convert),
    (last, { rows, gone, added }) => {
      const result = last.slice();
      for (const at of gone.toReversed()) result.splice(at, 1);
      for (const at of added) result.splice(at, 0, convert(rows[at] as T));
      return result;
    },
  );

/** The rows with a key, in the list's order. A key whose rows did not change keeps its array. */
export type Lookup<T> = (key: string) => readonly T[];

/** Returns a function that indexes a list of distinct rows. The keys of a row must be distinct too. */
export function indexer<T>(keysOf: (row: T) => Iterable<string>) {
  type Groups = ReadonlyMap<string, readonly T[]>;
  const indexOf = (groups: Groups, patched: Groups) => {
    const lookup: Lookup<T> = (key) => patched.get(key) ?? groups.get(key) ?? NONE;
    return { groups, patched, lookup };
  };
  const index = incremental<T, ReturnType<typeof indexOf>>(
    (rows) => {
      const groups = new Map<string, T[]>();
      for (const row of rows) for (const key of keysOf(row)) addTo(groups, key, row);
      return indexOf(groups, new Map());
    },
    (last, { before, rows, gone, added }) => {
      const copies = new Map<string, T[]>();
      const groupsOf = (row: T) =>
        [...keysOf(row)].map((key) =>
          copies.getOrInsertComputed(key, () => last.lookup(key).slice()),
        );
      const freed = new Map<T[], number>();
      for (const row of gone.map((at) => before[at] as T))
        for (const group of groupsOf(row)) {
          freed.set(group, group.indexOf(row));
          group.splice(freed.get(group) as number, 1);
        }
      // The usual change replaces one row, which then needs no search for its place.
      if (gone.length !== 1 || String(gone) !== String(added)) freed.clear();
      for (const at of added) insert(groupsOf(rows[at] as T), rows, at, freed);
      const patched = new Map([...last.patched, ...copies]);
      if (patched.size <= PATCHED_KEYS_MAX) return indexOf(last.groups, patched);
      const all = new Map([...last.groups, ...patched]);
      return indexOf(new Map(all.entries().filter(([, group]) => group.length > 0)), new Map());
    },
  );
  return (rows: readonly T[]): Lookup<T> => index(rows).lookup;
}

/** Returns `(rows) => rows.filter(isKept)`. The array stays the same while only other rows change. */
export function filterer<T>(isKept: (row: T) => boolean) {
  const index = indexer<T>((row) => (isKept(row) ? [""] : NONE));
  return (rows: readonly T[]): readonly T[] => index(rows)("");
}

function insert<T>(groups: T[][], rows: readonly T[], at: number, places: Map<T[], number>): void {
  for (const group of groups)
    group.splice(places.get(group) ?? countBefore(group, rows, at), 0, rows[at] as T);
}

/** The number of the group's rows that precede the position `at` of the whole list. */
const countBefore = <T>(group: readonly T[], rows: readonly T[], at: number): number =>
  lowerBound(group, (row) => rows.indexOf(row) < at);

/** `gone` has ascending positions of `before`, and `added` those of `rows`. A moved row is in both. */
interface ListEdit<T> {
  readonly before: readonly T[];
  readonly rows: readonly T[];
  readonly gone: readonly number[];
  readonly added: readonly number[];
}

/** Updates the result of the most similar recent list, if there is one. */
function incremental<T, R>(
  build: (rows: readonly T[]) => R,
  update: (last: R, edit: ListEdit<T>) => R,
): (rows: readonly T[]) => R {
  const results = new WeakMap<readonly T[], R>();
  let recent: (readonly T[])[] = [];
  return (rows) => {
    const result = results.getOrInsertComputed(rows, () => {
      const edit = smallestEdit(recent, rows);
      if (edit === undefined) return build(rows);
      const last = results.get(edit.before) as R;
      return sizeOf(edit) === 0 ? last : update(last, edit);
    });
    if (rows !== recent[0]) recent = withNewest(recent, rows);
    return result;
  };
}

function smallestEdit<T>(recent: readonly (readonly T[])[], rows: readonly T[]) {
  let edit: ListEdit<T> | undefined;
  for (const before of recent) {
    const other = cachedEdit(before, rows);
    if (other && (edit === undefined || sizeOf(other) < sizeOf(edit))) edit = other;
    if (edit && sizeOf(edit) <= 2) break; // one replaced row
  }
  return edit;
}

/** Many indexes follow the same lists. */
const edits = new WeakMap<object, WeakMap<object, ListEdit<unknown> | undefined>>();

const cachedEdit = <T>(before: readonly T[], rows: readonly T[]) =>
  edits
    .getOrInsertComputed(rows, () => new WeakMap())
    .getOrInsertComputed(before, () => editBetween(before, rows)) as ListEdit<T> | undefined;

/** The rows that differ between two lists. A moved one is in both. Undefined: there are many. */
export function fewChangedRows<T>(before: readonly T[], rows: readonly T[]) {
  const edit = cachedEdit(before, rows);
  return (
    edit && {
      gone: edit.gone.map((at) => before[at] as T),
      added: edit.added.map((at) => rows[at] as T),
    }
  );
}

const sizeOf = ({ gone, added }: ListEdit<unknown>): number => gone.length + added.length;

/** Undefined: the lists differ in more than EDITS_MAX rows. */
function editBetween<T>(before: readonly T[], rows: readonly T[]): ListEdit<T> | undefined {
  const [gone, added]: [number[], number[]] = [[], []];
  for (let from = 0, to = 0; gone.length + added.length <= EDITS_MAX; ) {
    while (from < before.length && to < rows.length && before[from] === rows[to]) {
      from++;
      to++;
    }
    if (from === before.length && to === rows.length) return { before, rows, gone, added };
    const isKept =
      from === before.length || rows.slice(to, to + EDITS_MAX).includes(before[from] as T);
    if (isKept) added.push(to++);
    else gone.push(from++);
  }
  return undefined;
}
