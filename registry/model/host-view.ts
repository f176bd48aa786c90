// One host's list of config units in one version, and the delta from an earlier list. A list is a
// sequence of segments: the units for all hosts, those for each of the host's namespaces, and its
// own. Hosts share segments, so each is compared, hashed and compressed once. A host then costs
// only one step per segment.

import { createHash, type Hash } from "node:crypto";
import type { Piece } from "#agent/api/session/deltas.ts";
import type { ConfigUnit } from "#agent/api/session/session.ts";
import { chunkName, endsChunk, splitChunks, unitsInChunk } from "#agent/pki/version-digest.ts";
import { BATCH_ITEMS_MAX, hashesOf, packsOf } from "./unit-packs.ts";

/** A delta that builds a list from a base list. */
export interface Edit {
  readonly pieces: readonly Piece[];
  /** The units that the base lacks, in their order. */
  readonly added: readonly Run[];
  readonly isEmpty: boolean;
}

/** Consecutive config units. Derived values are computed on first use. */
export class Run {
  readonly units: readonly ConfigUnit[];
  #packs: readonly string[] | undefined;
  #name: string | undefined;

  constructor(units: readonly ConfigUnit[]) {
    this.units = units;
  }

  get packs(): readonly string[] {
    this.#packs ??= packsOf(this.units);
    return this.#packs;
  }

  get name(): string {
    this.#name ??= chunkName(hashesOf(this.units));
    return this.#name;
  }
}

export class Segment {
  /** Identifies the corresponding segment in other versions. */
  readonly key: string;
  readonly units: readonly ConfigUnit[];
  #edits: WeakMap<Segment, Edit> | undefined;
  #chunks: readonly Run[] | undefined;

  constructor(key: string, units: readonly ConfigUnit[]) {
    this.key = key;
    this.units = units;
  }

  /** The segment's chunks. The last one may continue in the next segment. */
  get chunks(): readonly Run[] {
    this.#chunks ??= splitChunks(this.units, ({ hash }) => hash).map((units) => new Run(units));
    return this.#chunks;
  }

  editFrom(base: Segment): Edit {
    if (base === this)
      return {
        pieces: this.units.length > 0 ? [[0, this.units.length]] : [],
        added: [],
        isEmpty: true,
      };
    // Most hosts' own segments are short and unchanged, and need no cache.
    if (this.units.length <= SHORT_UNITS_MAX) return editOf(base.units, this.units);
    this.#edits ??= new WeakMap();
    return this.#edits.getOrInsertComputed(base, () => editOf(base.units, this.units));
  }
}

const SHORT_UNITS_MAX = 8;
const NO_SEGMENT = new Segment("", []);

/** The segments that several hosts have in common, with the hash state after them. */
export class SharedSegments {
  readonly segments: readonly Segment[];
  readonly #before: SharedSegments | undefined;
  #hash: Hash | undefined;
  readonly #longer = new WeakMap<Segment, SharedSegments>();

  constructor(last: Segment, before?: SharedSegments) {
    this.segments = [...(before?.segments ?? []), last];
    this.#before = before;
  }

  /** The same object for the same segment. */
  followedBy(next: Segment): SharedSegments {
    return this.#longer.getOrInsertComputed(next, () => new SharedSegments(next, this));
  }

  /** A copy of the hash state, for the caller to continue. */
  hash(): Hash {
    this.#hash ??= (this.#before?.hash() ?? createHash("sha256")).update(
      hashesOf(this.segments.at(-1)?.units ?? []).join(""),
    );
    return this.#hash.copy();
  }
}

export class HostView {
  readonly #segments: readonly Segment[];
  readonly #shared: SharedSegments;
  readonly #own: readonly Segment[];

  constructor(shared: SharedSegments, ...own: readonly Segment[]) {
    this.#segments = [...shared.segments, ...own];
    this.#shared = shared;
    this.#own = own;
  }

  with(last: Segment): HostView {
    return new HostView(this.#shared, ...this.#own, last);
  }

  /** All units in the manifest's order. Takes time linear in the whole list. */
  get units(): ConfigUnit[] {
    return this.#segments.flatMap(({ units }) => units);
  }

  /** Equal to digestOf() of all hashes. */
  get digest(): string {
    const own = this.#own.flatMap(({ units }) => hashesOf(units));
    return this.#shared.hash().update(own.join("")).digest("hex");
  }

  /** Unlike editFrom(), it costs one step per segment even after a large change. */
  equals(base: HostView): boolean {
    return (
      base.#segments.length === this.#segments.length &&
      this.#segments.every((segment) => {
        const [before] = base.#find(segment.key);
        return before !== NO_SEGMENT && segment.editFrom(before).isEmpty;
      })
    );
  }

  editFrom(base: HostView): Edit {
    const pieces: Piece[] = [];
    const added: Run[] = [];
    for (const segment of this.#segments) {
      const [before, offset] = base.#find(segment.key);
      const edit = segment.editFrom(before);
      for (const piece of edit.pieces)
        append(pieces, typeof piece === "number" ? piece : [offset + piece[0], piece[1]]);
      added.push(...edit.added);
    }
    return { pieces, added, isEmpty: this.equals(base) };
  }

  /**
   * The delta from a list that an agent describes by its chunk names. A chunk that differs is sent
   * whole.
   */
  editFromChunks(names: readonly string[]): Edit {
    const offsets = new Map<string, number>();
    let length = 0;
    for (const name of names) {
      offsets.set(name, length);
      length += unitsInChunk(name) || 0;
    }
    const pieces: Piece[] = [];
    const added: Run[] = [];
    for (const runs of this.#chunks()) {
      const [first] = runs;
      const whole = first && runs.length === 1 ? first : new Run(runs.flatMap((run) => run.units));
      const from = offsets.get(whole.name);
      append(pieces, from === undefined ? whole.units.length : [from, whole.units.length]);
      if (from === undefined) added.push(...runs);
    }
    return { pieces, added, isEmpty: isWhole(pieces, length) };
  }

  /** Each chunk of the whole list, as its parts in the segments. */
  *#chunks(): Generator<readonly Run[]> {
    let open: Run[] = [];
    for (const { chunks } of this.#segments)
      for (const run of chunks) {
        open.push(run);
        if (!endsChunk(run.units.at(-1)?.hash ?? "")) continue;
        yield open;
        open = [];
      }
    if (open.length > 0) yield open;
  }

  #find(key: string): [segment: Segment, offset: number] {
    let offset = 0;
    for (const segment of this.#segments) {
      if (segment.key === key) return [segment, offset];
      offset += segment.units.length;
    }
    return [NO_SEGMENT, 0];
  }
}

function editOf(base: readonly ConfigUnit[], units: readonly ConfigUnit[]): Edit {
  const pieces: Piece[] = [];
  const added: ConfigUnit[] = [];
  let indexByHash: ReadonlyMap<string, number> | undefined;
  let next = 0;
  // The index covers only the units between the common prefix and suffix.
  let suffix = 0;
  const suffixMax = Math.min(base.length, units.length);
  while (suffix < suffixMax && base[base.length - 1 - suffix] === units[units.length - 1 - suffix])
    suffix++;
  for (let at = 0; at < units.length; ) {
    const unit = units[at] as ConfigUnit;
    if (base[next]?.hash !== unit.hash) {
      indexByHash ??= new Map(
        base.slice(at, base.length - suffix + 1).map(({ hash }, index) => [hash, at + index]),
      );
      next = indexByHash.get(unit.hash) ?? next;
    }
    let count = 0;
    while (at + count < units.length && base[next + count]?.hash === units[at + count]?.hash)
      count++;
    append(pieces, count === 0 ? 1 : [next, count]);
    if (count === 0) added.push(unit);
    next += count;
    at += Math.max(1, count);
  }
  const runs: Run[] = [];
  for (let at = 0; at < added.length; at += BATCH_ITEMS_MAX)
    runs.push(new Run(added.slice(at, at + BATCH_ITEMS_MAX)));
  return { pieces, added: runs, isEmpty: isWhole(pieces, base.length) };
}

/** Merges the piece with the last one where that gives the same list. */
function append(pieces: Piece[], piece: Piece): void {
  const last = pieces.at(-1);
  if (typeof last === "number" && typeof piece === "number")
    pieces[pieces.length - 1] = last + piece;
  else if (typeof last === "object" && typeof piece === "object" && last[0] + last[1] === piece[0])
    pieces[pieces.length - 1] = [last[0], last[1] + piece[1]];
  else pieces.push(piece);
}

/** Whether the pieces copy a base of this length unchanged. */
function isWhole([first, second]: readonly Piece[], length: number): boolean {
  if (first === undefined) return length === 0;
  return second === undefined && typeof first === "object" && first[0] === 0 && first[1] === length;
}
