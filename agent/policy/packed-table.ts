// An immutable table of compressed JSON records, indexed by string keys. It lives in shared memory,
// so all threads read one copy. An update returns a new table that shares every untouched bucket.
import { TextPacker, unpack } from "./text-packer.ts";

export interface PackedTable {
  readonly dictionary: SharedArrayBuffer;
  /** Buckets by id. Each record is in 32-bit words: the id, the byte count, then the bytes. */
  readonly records: readonly SharedArrayBuffer[];
  /** Buckets by key hash. Each entry is two 32-bit words: the hash and an id. */
  readonly index: readonly SharedArrayBuffer[];
}

export interface TableRow {
  /** A unique 32-bit integer. */
  readonly id: number;
  readonly keys: readonly string[];
  readonly value: unknown;
}

const BUCKETS = 64;
/** The compression dictionary is built from the beginnings of this many rows. */
const SAMPLES = 4;
const SAMPLE_CHARS_MAX = 3_000;

/**
 * Returns the ids of all rows with this key. False positives are possible but rare, because only
 * 32-bit hashes are compared.
 */
export function idsAt({ index }: PackedTable, key: string): number[] {
  const hash = hashOfText(key);
  const words = wordsOf(index, hash);
  const ids: number[] = [];
  for (let at = words.indexOf(hash); at >= 0; at = words.indexOf(hash, at + 1))
    if (at % 2 === 0) ids.push(words[at + 1] as number);
  return ids;
}

/** Ids of all rows that `other` lacks. */
export function idsOf(table: PackedTable, other?: PackedTable): number[] {
  return table.records.flatMap((_, bucket) => {
    if (table.records[bucket] === other?.records[bucket]) return [];
    const known = new Set(recordsIn(other?.records ?? [], bucket).map(idOf));
    return recordsIn(table.records, bucket)
      .map(idOf)
      .filter((id) => !known.has(id));
  });
}

/** Decodes a fresh copy on each call. Returns undefined if the table has no such row. */
export function readRow<T>(table: PackedTable, id: number): T | undefined {
  const words = wordsOf(table.records, id);
  for (let at = 0; at < words.length; at += wordCount(words[at + 1] as number)) {
    if (words[at] !== id) continue;
    const packed = new Uint8Array(words.buffer, 4 * (at + 2), words[at + 1]);
    return JSON.parse(unpack(new Uint8Array(table.dictionary), packed)) as T;
  }
  return undefined;
}

/** `removed` must have the keys that the rows were added with. Without `table`, `added` provides a new dictionary. */
export function withRows(
  table: PackedTable | undefined,
  removed: readonly Omit<TableRow, "value">[],
  added: readonly TableRow[],
): PackedTable {
  const dictionary = table?.dictionary ?? dictionaryOf(added);
  const packer = added.length === 0 ? undefined : new TextPacker(new Uint8Array(dictionary));
  const gone = new Set(removed.map(({ id }) => id));
  const records = new Map<number, Int32Array[]>();
  const index = new Map<number, number[]>();
  const recordsAt = (id: number): Int32Array[] =>
    getOrCreate(records, id, () =>
      recordsIn(table?.records ?? [], id).filter((record) => !gone.has(idOf(record))),
    );
  const indexAt = (hash: number): number[] =>
    getOrCreate(index, hash, () => withoutIds(wordsOf(table?.index ?? [], hash), gone));
  for (const { id, keys } of removed) {
    recordsAt(id);
    for (const key of keys) indexAt(hashOfText(key));
  }
  for (const { id, keys, value } of added) {
    recordsAt(id).push(recordOf(id, (packer as TextPacker).pack(JSON.stringify(value))));
    for (const hash of new Set(keys.map(hashOfText))) indexAt(hash).push(hash, id);
  }
  const buckets = (make: (bucket: number) => SharedArrayBuffer | undefined, old = NONE) =>
    Array.from({ length: BUCKETS }, (_, bucket) => make(bucket) ?? old[bucket] ?? shared([]));
  return {
    dictionary,
    records: buckets((at) => (records.has(at) ? shared(recordsAt(at)) : undefined), table?.records),
    index: buckets((at) => (index.has(at) ? shared([indexAt(at)]) : undefined), table?.index),
  };
}

/** FNV-1a over UTF-16 units, with a final mix because the low bits choose the bucket. */
export function hashOfText(text: string): number {
  let hash = 0x811c_9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x100_0193);
  return hash ^ (hash >>> 15);
}

const NONE: readonly SharedArrayBuffer[] = [];
const wordCount = (bytes: number): number => 2 + Math.ceil(bytes / 4);
const idOf = (record: Int32Array): number => record[0] as number;

function wordsOf(buckets: readonly SharedArrayBuffer[], number: number): Int32Array {
  const bucket = buckets[number & (BUCKETS - 1)];
  return bucket === undefined ? new Int32Array() : new Int32Array(bucket);
}

function recordsIn(buckets: readonly SharedArrayBuffer[], number: number): Int32Array[] {
  const words = wordsOf(buckets, number);
  const records: Int32Array[] = [];
  for (let at = 0, next = 0; at < words.length; at = next) {
    next = at + wordCount(words[at + 1] as number);
    records.push(words.subarray(at, next));
  }
  return records;
}

function withoutIds(words: Int32Array, gone: ReadonlySet<number>): number[] {
  const kept: number[] = [];
  for (let at = 0; at < words.length; at += 2)
    if (!gone.has(words[at + 1] as number)) kept.push(words[at] as number, words[at + 1] as number);
  return kept;
}

function getOrCreate<T>(byBucket: Map<number, T>, number: number, make: () => T): T {
  return byBucket.getOrInsertComputed(number & (BUCKETS - 1), () => make());
}

function recordOf(id: number, packed: Uint8Array): Int32Array {
  const record = new Int32Array(wordCount(packed.length));
  record.set([id, packed.length]);
  new Uint8Array(record.buffer).set(packed, 8);
  return record;
}

function shared(pieces: readonly ArrayLike<number>[]): SharedArrayBuffer {
  const buffer = new SharedArrayBuffer(4 * pieces.reduce((sum, { length }) => sum + length, 0));
  const words = new Int32Array(buffer);
  let at = 0;
  for (const piece of pieces) {
    words.set(piece, at);
    at += piece.length;
  }
  return buffer;
}

function dictionaryOf(rows: readonly TableRow[]): SharedArrayBuffer {
  const samples = Array.from({ length: SAMPLES }, (_, at) => {
    const row = rows[Math.floor(((at + 0.5) * rows.length) / SAMPLES)];
    return JSON.stringify(row?.value ?? null).slice(0, SAMPLE_CHARS_MAX);
  });
  return sharedCopy(new TextEncoder().encode(samples.join("")));
}

export function sharedCopy(bytes: Uint8Array): SharedArrayBuffer {
  const buffer = new SharedArrayBuffer(bytes.length);
  new Uint8Array(buffer).set(bytes);
  return buffer;
}
