// The Merkle tree of RFC 9162 2.1, with SHA-256. Hashes are base64. A log can drop its oldest
// leaves, because the roots of their complete subtrees suffice for every later root and proof.
import { hash as digest } from "node:crypto";
import type { TreeState } from "#agent/api/operator/audit.ts";
import { assert } from "#agent/base/assert.ts";

export const EMPTY_TREE: TreeState = { size: 0, subtrees: [] };

/** `line` is a record without its line feed. */
export const leafHash = (line: string): string => sha256(`\x00${line}`);

const NODE_PREFIX = Uint8Array.of(1);
const nodeHash = (left: string, right: string): string =>
  sha256(Buffer.concat([NODE_PREFIX, Buffer.from(left, "base64"), Buffer.from(right, "base64")]));

const sha256 = (data: string | Uint8Array): string => digest("sha256", data, "base64");

/** Returns the tree with one more leaf. */
export function withLeaf({ size, subtrees }: TreeState, leaf: string): TreeState {
  const rest = [...subtrees];
  let hash = leaf;
  for (let bits = size; bits % 2 === 1; bits = (bits - 1) / 2)
    hash = nodeHash(rest.pop() as string, hash);
  rest.push(hash);
  return { size: size + 1, subtrees: rest };
}

export const withLines = (tree: TreeState, lines: readonly string[]): TreeState =>
  lines.map(leafHash).reduce(withLeaf, tree);

/** The Merkle Tree Hash (RFC 9162 2.1.1). */
export const rootHash = ({ subtrees }: TreeState): string =>
  subtrees.length === 0 ? sha256("") : subtrees.reduceRight((right, left) => nodeHash(left, right));

const onesIn = (size: number): number => size.toString(2).replaceAll("0", "").length;

/** Validates untrusted input. A tree has one subtree for each set bit of its size. */
export const isTreeState = ({ size, subtrees }: TreeState): boolean =>
  Number.isSafeInteger(size) &&
  size >= 0 &&
  subtrees.length === onesIn(size) &&
  subtrees.every((hash) => /^[A-Za-z0-9+/]{43}=$/.test(hash));

/** The leaf hashes that a log retains, after the tree of the dropped ones. */
export interface RetainedTree {
  readonly before: TreeState;
  readonly leaves: readonly string[];
}

/** RFC 9162 2.1.3.1. The leaf at `index` must be retained. */
export function inclusionProof(tree: RetainedTree, index: number): string[] {
  return descend(tree, index, (from, to) => to - from === 1).siblings;
}

/** RFC 9162 2.1.4.1. `size` is at least 1, and all leaves after it must be retained. */
export function consistencyProof(tree: RetainedTree, size: number): string[] {
  const { siblings, from } = descend(tree, size - 1, (_, to) => to === size);
  return from === 0 ? siblings : [rangeHash(tree, from, size), ...siblings];
}

/** Walks from the root towards a leaf. The deepest sibling comes first. */
function descend(tree: RetainedTree, index: number, isEnd: (from: number, to: number) => boolean) {
  const siblings: string[] = [];
  let [from, to] = [0, tree.before.size + tree.leaves.length];
  assert(index >= 0 && index < to, "a proof concerns a leaf of the tree");
  while (!isEnd(from, to)) {
    const middle = splitOf(from, to);
    siblings.unshift(index < middle ? rangeHash(tree, middle, to) : rangeHash(tree, from, middle));
    if (index < middle) to = middle;
    else from = middle;
  }
  return { siblings, from };
}

/** The left subtree's size is the largest power of two below the number of leaves. */
const splitOf = (from: number, to: number): number =>
  from + 2 ** ((to - from - 1).toString(2).length - 1);

function rangeHash(tree: RetainedTree, from: number, to: number): string {
  const { before, leaves } = tree;
  if (to <= before.size) return before.subtrees[onesIn(from)] as string;
  if (to - from === 1) return leaves[from - before.size] as string;
  const middle = splitOf(from, to);
  return nodeHash(rangeHash(tree, from, middle), rangeHash(tree, middle, to));
}
