// Skips the items of a list, such as routes or rules, that cannot match a request
// (docs/design/policies.md). Each attribute of the request selects a bit set of items, and the
// candidates are their intersection (Lakshman and Stiliadis 1998). The caller still matches each
// candidate, in the list's order.
//
//   for (let at = index.first(request); at < index.items.length; at = index.next(at)) ...
import { CompiledCache } from "#agent/policy/match/compiled-cache.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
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
/** For all lists of one type. One resource can be part of a different list for each workload and port. */
const CACHE_BYTES_MAX = 32 * 1_048_576;
const JSON_CHARS_PER_STEP = 8;
const STEPS_PER_GLOB_BYTE = 2;

/** Bounds the time that a thread takes to index many lists. */
export interface BuildBudget {
  isAvailable(): boolean;
  spend(steps: number): void;
}

/** For lists whose requests all pass the routing queue. */
const ITERATION_BUDGET: BuildBudget = {
  isAvailable: () => true,
  spend(steps) {
    matchingSteps.total += steps;
  },
};

/** Indexes the lists of one type. Equal lists share their tries, also across snapshots. */
export class ListIndexer<Item, Input> {
  readonly #conditionsOf: (item: Item) => readonly Condition<Input>[];
  readonly #cache = new CompiledCache<Compiled<Item, Input>>();
  readonly #budget: BuildBudget;

  /** `conditionsOf` adds to `matchingSteps` if it does more than copy the item's text. */
  constructor(
    conditionsOf: (item: Item) => readonly Condition<Input>[],
    budget = ITERATION_BUDGET,
  ) {
    this.#conditionsOf = conditionsOf;
    this.#budget = budget;
  }

  /** A first search reads the whole list, so callers store the result with their snapshot. Items are JSON. */
  index(items: readonly Item[]): ListIndex<Item, Input> {
    return new ListIndex(items, items.length < ITEMS_MIN ? undefined : () => this.#build(items));
  }

  #build(items: readonly Item[]): Compiled<Item, Input> | undefined {
    if (!this.#budget.isAvailable() || this.#cache.sizeBytes >= CACHE_BYTES_MAX) return undefined;
    let source = "";
    let count = 0;
    for (; count < items.length; count++) {
      const json = JSON.stringify(items[count]);
      this.#budget.spend(Math.ceil(json.length / JSON_CHARS_PER_STEP));
      if (source.length + json.length > JSON_CHARS_MAX) break;
      source += json;
    }
    return this.#cache.get(source) ?? this.#compile(items.slice(0, count), source);
  }

  #compile(items: readonly Item[], source: string): Compiled<Item, Input> {
    const { groups, globBytes } = this.#groupConditions(items, source.length);
    this.#budget.spend(STEPS_PER_GLOB_BYTE * globBytes);
    const words = Math.ceil(items.length / 32);
    const filters: Filter<Input>[] = [];
    for (const { attribute, globsByItem } of groups.values()) {
      if (globsByItem.size < ITEMS_MIN) continue;
      const trie = new GlobTrie(globsByItem);
      const unconditional = new Int32Array(words).fill(-1);
      if (items.length % 32 !== 0) unconditional[words - 1] = ~(-1 << (items.length % 32));
      for (const at of globsByItem.keys())
        unconditional[at >> 5] = (unconditional[at >> 5] as number) & ~(1 << (at & 31));
      if (trie.size > 1) filters.push({ attribute, trie, unconditional });
    }
    const compiled = {
      items,
      filters: filters.sort((a, b) => b.trie.size - a.trie.size).slice(0, ATTRIBUTES_MAX),
      candidates: new Int32Array(words),
      found: new Int32Array(words),
    };
    return this.#cache.add(source, compiled, 2 * source.length + globBytes);
  }

  #groupConditions(items: readonly Item[], jsonChars: number) {
    const groups = new Map<string, ConditionGroup<Input>>();
    const stepsEnd = matchingSteps.total + BUILD_STEPS_MAX;
    let globBytes = 0;
    const bytesMax = Math.min(GLOB_BYTES_MAX, GLOB_BYTES_PER_JSON_CHAR * jsonChars);
    for (let at = 0; at < items.length && matchingSteps.total < stepsEnd; at++)
      for (const [attribute, globs] of this.#conditionsOf(items[at] as Item)) {
        const bytes = globs.reduce((sum, glob) => sum + NODE_BYTES + glob.length, 0);
        if (globBytes + bytes > bytesMax) continue;
        globBytes += bytes;
        const group = groups.get(attribute.name) ?? { attribute, globsByItem: new Map() };
        group.globsByItem.set(at, globs);
        groups.set(attribute.name, group);
      }
    return { groups, globBytes };
  }
}

/** Returns undefined if the thread lacks time or memory. All items are then candidates for this search. */
type Build<Item, Input> = () => Compiled<Item, Input> | undefined;

export class ListIndex<Item, Input> {
  /** Equal to the given items. They may be an earlier snapshot's, whose regexes are already compiled. */
  items: readonly Item[];
  #compiled: Compiled<Item, Input> = NOT_INDEXED;
  #build: Build<Item, Input> | undefined;

  constructor(items: readonly Item[], build: Build<Item, Input> | undefined) {
    this.items = items;
    this.#build = build;
  }

  /**
   * Starts a search, which ends any earlier one in an equal list. Returns the position of the first
   * candidate, or `items.length` if there is none.
   */
  first(input: Input): number {
    const built = this.#build?.();
    if (built !== undefined) {
      this.items = built.items.concat(this.items.slice(built.items.length));
      this.#compiled = built;
      this.#build = undefined;
    }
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
