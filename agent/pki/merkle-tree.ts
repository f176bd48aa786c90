// A Merkle tree, so that one signature covers many statements. Leaves and nodes hash differently (RFC 9162 2.1.1).
// Each pair is sorted before it is hashed, so a proof needs no positions.
import { sha256Hex } from "#agent/io/sha256.ts";

const leafHash = (leaf: string): string => sha256Hex(`\x00${leaf}`);
const nodeHash = (a: string, b: string): string =>
  sha256Hex(a < b ? `\x01${a}${b}` : `\x01${b}${a}`);

export interface MerkleTree {
  readonly root: string;
  /** The sibling hashes from the leaf at this index up to the root. */
  proofOf(index: number): string[];
}

/** `leaves` must not be empty. */
export function merkleTree(leaves: readonly string[]): MerkleTree {
  let level = leaves.map(leafHash);
  const levels = [level];
  while (level.length > 1) {
    const above: string[] = [];
    for (let i = 0; i < level.length; i += 2) {
      const [left, right] = [level[i] as string, level[i + 1]];
      above.push(right === undefined ? left : nodeHash(left, right));
    }
    level = above;
    levels.push(level);
  }
  return {
    root: level[0] as string,
    proofOf: (index) =>
      levels
        .map((hashes, depth) => hashes[(index >> depth) ^ 1])
        .filter((one) => one !== undefined),
  };
}

/** The root that a leaf and its proof lead to. */
export const rootOf = (leaf: string, proof: readonly string[]): string =>
  proof.reduce((hash, sibling) => nodeHash(hash, sibling), leafHash(leaf));
