// Layout of the mesh's state in Consul's KV store. One head lists all pages and is their only key
// that is ever overwritten. Pages are written once under unique names, and verified against the
// hash in the head. So one compare-and-set on the head commits any number of values of up to 512
// KiB. A writer that dies halfway leaves only unreferenced pages.
//
//   PREFIX/head                                   {epoch, version, sequence, attempt, pages: bucket -> parts}, sealed
//   PREFIX/page/SEQUENCE-ATTEMPT-BUCKET-PART      a piece of a bucket's records, JSON
//   PREFIX/audit/LOG/head                         the newest audit records, sealed; see consul-audit.ts
//   PREFIX/audit/LOG/INDEX                        older records, sealed; PREFIX/audit-part/... if they are long
//   PREFIX/undo-edits/VERSION                     the resources of a change for `meshctl resource undo`, encrypted and sealed
//
// SEQUENCE counts heads. An unreferenced page whose sequence the head has reached can never be
// referenced again. That makes sweeping safe while other servers write.

import * as z from "zod";
import { tryParseJson } from "#agent/base/format/json.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { Steps } from "#agent/io/slices.ts";
import type { RowChange, Table } from "./store.ts";

export const BUCKETS = 128;
/** Below Consul's value size limit, with a margin for its overhead. */
export const PART_BYTES_MAX = 500_000;
/** Limit on the parts of one bucket, so that the head stays small enough for a transaction. */
const PARTS_MAX = 1_024;

/** One bucket's rows by `TABLE KEY`. */
export type Bucket = ReadonlyMap<string, RowChange>;

export interface PartName {
  /** Below PREFIX/page/ or PREFIX/audit-part/. */
  readonly name: string;
  readonly sha256: string;
}

export type Head = z.infer<typeof headShape>;

const part = z.strictObject({
  name: z.string().max(128),
  sha256: z.string().regex(/^[0-9a-f]{64}$/),
});
const headShape = z.strictObject({
  /** 3 differs only in that 0.1.0 refuses it. That release would ignore the table `requirements`. */
  format: z.literal([2, 3]),
  epoch: z.int().nonnegative(),
  version: z.int().nonnegative(),
  sequence: z.int().nonnegative(),
  /** Random id, by which a writer that lost Consul's reply can check whether its write succeeded. */
  attempt: z.string().max(64),
  pages: z.record(z.string().regex(/^\d{1,3}$/), z.array(part).max(PARTS_MAX).readonly()),
});

/** Undefined: not a head of this format. */
export function parseHead(text: string): Head | undefined {
  const value = tryParseJson(text);
  const parsed = headShape.safeParse(value);
  return parsed.success ? parsed.data : undefined;
}

export const rowId = (table: Table, key: string): string => `${table} ${key}`;

export const bucketOf = (table: Table, key: string): number =>
  Number.parseInt(sha256Hex(rowId(table, key)).slice(0, 8), 16) % BUCKETS;

/** Serializes a bucket deterministically. */
export const writeBucket = (bucket: Bucket): string =>
  JSON.stringify([...bucket.values()].sort(byRow));

const byRow = (a: RowChange, b: RowChange): number =>
  rowId(a[0], a[1]) < rowId(b[0], b[1]) ? -1 : 1;

/**
 * Not validated: the sealed head has the text's hash, so one of the mesh's servers wrote it. Rows that
 * are unchanged since `before` retain their object identity.
 */
export function readBucket(text: string, before: Bucket | undefined): Bucket {
  const rows = JSON.parse(text) as readonly RowChange[];
  return new Map(
    rows.map((row) => {
      const id = rowId(row[0], row[1]);
      const known = before?.get(id);
      return [id, known !== undefined && isSameJson(known, row) ? known : row];
    }),
  );
}

/** Pieces of at most PART_BYTES_MAX bytes, cut between characters. */
export function* partsOf(text: string): Generator<string> {
  const bytes = Buffer.from(text, "utf8");
  let from = 0;
  while (from < bytes.length) {
    let to = Math.min(bytes.length, from + PART_BYTES_MAX);
    // A byte 10xxxxxx continues a character.
    while (to < bytes.length && ((bytes[to] ?? 0) & 0xc0) === 0x80) to--;
    yield bytes.toString("utf8", from, to);
    from = to;
  }
}

/**
 * Applies row changes, where an `undefined` value removes the row. Returns only the changed
 * buckets.
 */
export function* changedBuckets(
  buckets: ReadonlyMap<number, Bucket>,
  changes: readonly RowChange[],
): Steps<Map<number, Bucket>> {
  const changed = new Map<number, Map<string, RowChange>>();
  for (const change of changes) {
    const [table, key, value] = change;
    const number = bucketOf(table, key);
    const bucket = changed.getOrInsertComputed(number, () => new Map(buckets.get(number)));
    if (value === undefined) bucket.delete(rowId(table, key));
    else bucket.set(rowId(table, key), change);
    yield;
  }
  return changed;
}

/** The row changes from one state to another. Unchanged buckets and rows must be the same objects. */
export function rowsBetween(
  before: ReadonlyMap<number, Bucket>,
  after: ReadonlyMap<number, Bucket>,
): RowChange[] {
  const changes: RowChange[] = [];
  for (const number of new Set([...before.keys(), ...after.keys()])) {
    const [old, now] = [before.get(number), after.get(number)];
    if (old === now) continue;
    for (const [id, [table, key]] of old ?? [])
      if (!now?.has(id)) changes.push([table, key, undefined]);
    for (const [id, row] of now ?? []) if (old?.get(id) !== row) changes.push(row);
  }
  return changes;
}

/** Zero-padded, so that keys are listed in numeric order. */
export const padded = (number: number): string => String(number).padStart(12, "0");

/**
 * The sequence or version at the start of a page's or audit part's name. NaN for a foreign name.
 */
export const numberOf = (name: string): number =>
  Number(/^(\d{12})-/.exec(name)?.[1] ?? Number.NaN);
