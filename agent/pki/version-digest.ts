// Digests of a config version's list of ConfigUnit hashes: one for the whole list, and one for each
// chunk. A unit's hash decides where a chunk ends (content-defined chunking, as in rsync's
// successors). An edit therefore changes only its own chunk.
import { sha256Hex } from "#agent/io/sha256.ts";

/** SHA-256 (hex) of the hashes in their order. */
export const digestOf = (hashes: readonly string[]): string => sha256Hex(hashes.join(""));

/** True for one hash in 64. */
export const endsChunk = (hash: string): boolean => hash < "04";

/** 64 characters, as a hello requires: the number of units in 4 hex digits, then 60 of their digest. */
export const chunkName = (hashes: readonly string[]): string =>
  hashes.length.toString(16).padStart(4, "0") + digestOf(hashes).slice(0, 60);

/** NaN if the name does not begin with a number. */
export const unitsInChunk = (name: string): number => Number(`0x${name.slice(0, 4)}`);

/** Splits a list after each item whose hash ends a chunk. */
export function splitChunks<T>(list: readonly T[], hashOf: (item: T) => string): T[][] {
  const chunks: T[][] = [];
  let from = 0;
  list.forEach((item, at) => {
    if (!endsChunk(hashOf(item)) && at < list.length - 1) return;
    chunks.push(list.slice(from, at + 1));
    from = at + 1;
  });
  return chunks;
}

/** The names of a list's chunks, for a hello. */
export const chunksOf = (hashes: readonly string[]): string[] =>
  splitChunks(hashes, (hash) => hash).map(chunkName);

/** The statement that the server signs for one host, as a leaf of the batch's tree. */
export const versionLeaf = (
  host: string,
  { epoch, version }: { readonly epoch: number; readonly version: number },
  digest: string,
): string => JSON.stringify([host, epoch, version, digest]);
