// Splits a service's members by successive bits of their hashes: shard N becomes 2N and 2N + 1,
// beginning with 1. So a change touches only its own shard, and all servers make the same shards. Pure.
import { diffRows } from "#registry/catalog/diff-rows.ts";

/** A shard with more members is split in two. */
const MEMBERS_MAX = 16;

interface Subtree<Row> {
  readonly rows: readonly Row[];
  readonly halves?: readonly Subtree<Row>[];
}

export class Shards<Member extends { readonly hash: number }, Row> {
  readonly #toRow: (members: readonly Member[], shard: number) => Row;
  #members: readonly Member[] = [];
  #root: Subtree<Row> | undefined;

  constructor(toRow: (members: readonly Member[], shard: number) => Row) {
    this.#toRow = toRow;
  }

  /** Returns a row for each shard. It is the same object as before if its members are. */
  update(members: readonly Member[]): readonly Row[] {
    const { gone, added } = diffRows(this.#members, members);
    const known = depthMax(members) === depthMax(this.#members) ? this.#root : undefined;
    this.#members = members;
    this.#root = this.#build(members, 1, [...gone, ...added], known);
    return this.#root.rows;
  }

  #build(
    members: readonly Member[],
    shard: number,
    changed: readonly Member[],
    known: Subtree<Row> | undefined,
  ): Subtree<Row> {
    const depth = log2(shard);
    if (members.length <= MEMBERS_MAX || depth >= depthMax(this.#members))
      return { rows: [this.#toRow(members, shard)] };
    const halves = [0, 1].map((bit) => {
      const isInside = ({ hash }: Member) => ((hash >>> depth) & 1) === bit;
      const half = known?.halves?.[bit];
      if (half !== undefined && !changed.some(isInside)) return half;
      return this.#build(members.filter(isInside), 2 * shard + bit, changed.filter(isInside), half);
    });
    return { rows: halves.flatMap(({ rows }) => rows), halves };
  }
}

const log2 = (value: number): number => 31 - Math.clz32(value);

/** Bounds the shards to a quarter of the members, even if a tenant chose colliding addresses. */
const depthMax = (members: readonly unknown[]): number => log2(members.length) - 2;
