import { expect, test } from "bun:test";
import fc from "fast-check";
import { filterer, indexer, mapper, memo } from "./incremental.ts";

interface Row {
  readonly id: number;
}
const keysOf = ({ id }: Row) => [`mod ${id % 3}`, `own ${id}`, `also ${id}`];

/** Each step derives a list from an earlier one: it removes, inserts and moves runs of rows. */
const steps = fc.array(
  fc.record({
    from: fc.nat(),
    edits: fc.array(fc.tuple(fc.nat(), fc.nat(3), fc.constantFrom(0, 1, 2, 30, 70), fc.nat()), {
      maxLength: 3,
    }),
  }),
  { minLength: 20, maxLength: 60 },
);

test("indexes and mapped lists equal those computed from nothing, for any history of edits", () => {
  fc.assert(
    fc.property(steps, (history) => {
      const [index, map] = [indexer(keysOf), mapper(({ id }: Row) => -id)];
      const lists: (readonly Row[])[] = [[]];
      let ids = 0;
      for (const { from, edits } of history) {
        const rows = [...(lists.at(from % 4 === 0 ? from % lists.length : -1) ?? [])];
        for (const [at, removed, added, to] of edits) {
          const fresh = Array.from({ length: added }, () => ({ id: ids++ }));
          const moved = rows.splice(at % (rows.length + 1), removed, ...fresh).slice(1);
          rows.splice(to % (rows.length + 1), 0, ...moved);
        }
        lists.push(rows);
        expect(map(rows)).toEqual(rows.map(({ id }) => -id));
      }
      const keys = Array.from({ length: ids }, (_, id) => `own ${id}`);
      for (const rows of [...lists, ...lists]) {
        const lookup = index(rows);
        for (const rest of [0, 1, 2])
          expect(lookup(`mod ${rest}`)).toEqual(rows.filter(({ id }) => id % 3 === rest));
        expect(keys.flatMap(lookup)).toEqual(rows.toSorted((a, b) => a.id - b.id));
      }
    }),
    { numRuns: 20 },
  );
});

test("a filtered list keeps its identity while other rows change, and reads only those", () => {
  let reads = 0;
  const even = filterer(({ id }: Row) => ++reads > 0 && id % 2 === 0);
  const rows = Array.from({ length: 1_000 }, (_, id) => ({ id }));
  const before = even(rows);
  reads = 0;
  expect(even(rows.with(501, { id: 1 }))).toBe(before);
  expect(reads).toBe(2);
});

test("a memo computes again only for arguments that are other objects", () => {
  const pair = memo((a: object, b: object) => [a, b]);
  const [a, b] = [{}, {}];
  const first = pair(a, b);
  expect(pair(a, {})).not.toBe(first);
  expect(pair(a, b)).toBe(first);
});
