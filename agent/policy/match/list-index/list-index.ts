// Skips the items of a list, such as routes or rules, that cannot match a request (ADR 165). Each
// attribute of the request selects a bit set of items, and the candidates are their intersection
// (Lakshman and Stiliadis 1998). The caller still matches each candidate, in the list's order.
//
//   for (let at = index.first(request); at < index.items.length; at = index.next(at)) ...
import { CompiledCache } from "#agent/policy/match/compiled-cache.ts";
import { matchingSteps, stepsToRead } from "#agent/policy/match/matching-steps.ts";
import { type Glob, GlobTrie } from "./glob-trie.ts";

/** The value of an attribute that excludes no item for this input. */
export const NOT_COMPARED = Symbol("not compared");

export interface Attribute<Input> {
  /** Attributes with equal names read the same value. */
  readonly name: string;
  /** Returns a string, a list of which any string may match, or NOT_COMPARED. All else matches no glob. */
  read(input: Input): unknown;
}

/** An item can match only if one of the globs matches the attribute. Omitting a condition is safe. */
export type Condition<Input> = readonly [attribute: Attribute<Input>, globs: readonly Glob[]];

/** Matching fewer items costs no more than a search. */
const ITEMS_MIN = 8;
const ATTRIBUTES_MAX = 16;
/** These bound the time and memory to index one list. All later items are always candidates. */
const JSON_CHARS_MAX = 1_048_576;
const BUILD_STEPS_MAX = 2_000_000;
const GLOB_BYTES_MAX = 2_097_152;
/** The alternatives of a regex multiply its text. */
const GLOB_BYTES_PER_JSON_CHAR = 8;
const NODE_BYTES = 48;

/** Indexes the lists of one type. Equal lists share their tries, also across snapshots. */
export class ListIndexer<Item, Input> {
  readonly #conditionsOf: (item: Item) => readonly Condition<Input>[];
  readonly #cache = new CompiledCache<Compiled<Item, Input>>();

  /** `conditionsOf` adds to `matchingSteps` if it does more than copy the item's text. */
  constructor(conditionsOf: (item: Item) => readonly Condition<Input>[]) {
    this.#conditionsOf = conditionsOf;
  }

  /** Reads the whole list, so callers store the result for the life of their snapshot. Items are JSON. */
  index(items: readonly Item[]): ListIndex<Item, Input> {
    if (items.length < ITEMS_MIN) return new ListIndex(items, NOT_INDEXED);
    let source = "";
    let count = 0;
    for (; count < items.length; count++) {
      const json = JSON.stringify(items[count]);
      matchingSteps.total += stepsToRead(json);
      if (source.length + json.length > JSON_CHARS_MAX) break;
      source += json;
    }
    const compiled =
      this.#cache.get(source) ??
      this.#cache.add(source, this.#compile(items.slice(0, count), source.length));
    return new ListIndex(compiled.items.concat(items.slice(count)), compiled);
  }

  #compile(items: readonly Item[], jsonChars: number): Compiled<Item, Input> {
    const words = Math.ceil(items.length / 32);
    const filters: Filter<Input>[] = [];
    for (const { attribute, globsByItem } of this.#groupConditions(items, jsonChars)) {
      if (globsByItem.size < ITEMS_MIN) continue;
      const trie = new GlobTrie(globsByItem);
      const unconditional = new Int32Array(words).fill(-1);
      if (items.length % 32 !== 0) unconditional[words - 1] = ~(-1 << (items.length % 32));
      for (const at of globsByItem.keys())
        unconditional[at >> 5] = (unconditional[at >> 5] as number) & ~(1 << (at & 31));
      if (trie.size > 1) filters.push({ attribute, trie, unconditional });
    }
    return {
      items,
      filters: filters.sort((a, b) => b.trie.size - a.trie.size).slice(0, ATTRIBUTES_MAX),
      candidates: new Int32Array(words),
      found: new Int32Array(words),
    };
  }

  #groupConditions(items: readonly Item[], jsonChars: number): Iterable<ConditionGroup<Input>> {
    const groups = new Map<string, ConditionGroup<Input>>();
    const stepsEnd = matchingSteps.total + BUILD_STEPS_MAX;
    let bytesLeft = Math.min(GLOB_BYTES_MAX, GLOB_BYTES_PER_JSON_CHAR * jsonChars);
    for (let at = 0; at < items.length && matchingSteps.total < stepsEnd; at++)
      for (const [attribute, globs] of this.#conditionsOf(items[at] as Item)) {
        const bytes = globs.reduce((sum, glob) => sum + NODE_BYTES + glob.length, 0);
        if (bytes > bytesLeft) continue;
        bytesLeft -= bytes;
        const group = groups.get(attribute.name) ?? { attribute, globsByItem: new Map() };
        group.globsByItem.set(at, globs);
        groups.set(attribute.name, group);
      }
    return groups.values();
  }
}

export class ListIndex<Item, Input> {
  /** Equal to the given items. They may be an earlier snapshot's, whose regexes are already compiled. */
  readonly items: readonly Item[];
  readonly #compiled: Compiled<Item, Input>;

  constructor(items: readonly Item[], compiled: Compiled<Item, Input>) {
    this.items = items;
    this.#compiled = compiled;
  }

  /**
   * Starts a search, which ends any earlier one in an equal list. Returns the position of the first
   * candidate, or `items.length` if there is none.
   */
  first(input: Input): number {
    const { filters, candidates, found } = this.#compiled;
    for (let word = 0; word < candidates.length; word++) candidates[word] = -1;
    for (const { attribute, trie, unconditional } of filters) {
      const values = attribute.read(input);
      matchingSteps.total += found.length >> 4;
      found.set(unconditional);
      if (values === NOT_COMPARED || !trie.search(values, found)) continue;
      if (intersect(candidates, found) <= FEW_CANDIDATES) break;
    }
    return this.next(-1);
  }

  /** Returns the position of the next candidate, or `items.length` if there is none. */
  next(previous: number): number {
    const { candidates, items: indexed } = this.#compiled;
    let at = previous + 1;
    while (at < indexed.length) {
      const bits = (candidates[at >> 5] as number) >> (at & 31);
      if (bits !== 0) return at + 31 - Math.clz32(bits & ~((bits - 1) | 0));
      at = Math.min((at | 31) + 1, indexed.length);
    }
    return at;
  }
}

/** Typically the match and a catch-all. Searching a further attribute would cost more than it saves. */
const FEW_CANDIDATES = 2;

/** Returns the number of remaining candidates, counting up to FEW_CANDIDATES + 1. */
function intersect(candidates: Int32Array, found: Int32Array): number {
  let count = 0;
  for (let word = 0; word < candidates.length; word++) {
    let bits = (candidates[word] as number) & (found[word] as number);
    candidates[word] = bits;
    for (; bits !== 0 && count <= FEW_CANDIDATES; bits &= bits - 1) count++;
  }
  return count;
}

interface ConditionGroup<Input> {
  readonly attribute: Attribute<Input>;
  readonly globsByItem: Map<number, readonly Glob[]>;
}

interface Filter<Input> {
  readonly attribute: Attribute<Input>;
  readonly trie: GlobTrie;
  /** The bit set of the items without a condition on the attribute. */
  readonly unconditional: Int32Array;
}

interface Compiled<Item, Input> {
  /** The start of the list, up to JSON_CHARS_MAX. */
  readonly items: readonly Item[];
  /** The attribute with the most distinct globs is first. */
  readonly filters: readonly Filter<Input>[];
  /** The bit sets of the current search, and of its current attribute. */
  readonly candidates: Int32Array;
  readonly found: Int32Array;
}

const NOT_INDEXED: Compiled<never, unknown> = {
  items: [],
  filters: [],
  candidates: new Int32Array(),
  found: new Int32Array(),
};
