// Finds all globs that may match a value, in a radix trie that is stored in two arrays
// (docs/design/policies.md). It may report too many, but never too few: it ignores case, takes all
// characters outside printable ASCII as equal, and compares only the start of a long glob.
import { addTo } from "#agent/base/add-to.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";

/** Text with wildcards. Literal text needs no escaping, because each wildcard also matches itself. */
export type Glob = string;
/** Matches any text, including none. */
export const ANY_TEXT = "\x00";
/** Matches any text without a slash, including none. */
export const ANY_IN_SEGMENT = "\x01";
/** A final ANY_TEXT, which needs no search. */
const ANY_REST = "\x02";

const IN_SEGMENT_CODE = 1;
const REST_CODE = 2;
const SLASH = 47;
const UNPRINTABLE = 127;
/** The end of a label, or of the value. */
const END = -1;

/** Also bounds the depth of recursion. */
const GLOB_CHARS_MAX = 256;
/** Wildcards backtrack, so a search stops at about the cost of matching each item by itself. */
const COMPARISONS_MIN = 1_024;
const COMPARISONS_PER_ITEM = 128;
const COMPARISONS_PER_STEP = 8;

export class GlobTrie {
  /** The number of distinct globs. */
  readonly size: number;
  /**
   * A node is the offset of its label, and two lists of pairs, each after its length:
   * its children as (first character, offset), and its items as (word, bits) of a bit set.
   */
  readonly #nodes: Int32Array;
  /** The characters of each label, followed by END. */
  readonly #labels: Int8Array;
  readonly #comparisonsMax: number;
  #comparisonsLeft = 0;

  /** Items are numbers of bits, in ascending order. */
  constructor(globsByItem: ReadonlyMap<number, readonly Glob[]>) {
    const itemsByGlob = new Map<Glob, number[]>();
    for (const [item, globs] of globsByItem)
      for (const glob of globs) addTo(itemsByGlob, normalize(glob), item);
    this.size = itemsByGlob.size;
    const { nodes, labels } = writeNodes(itemsByGlob);
    this.#nodes = new Int32Array(nodes);
    this.#labels = new Int8Array(labels);
    this.#comparisonsMax = COMPARISONS_MIN + COMPARISONS_PER_ITEM * globsByItem.size;
  }

  /**
   * Sets the bit of each item with a glob that may match `values`, which is a string or a list.
   * Other types match nothing. Returns false if the search reached its limit, and is incomplete.
   */
  search(values: unknown, found: Int32Array): boolean {
    this.#comparisonsLeft = this.#comparisonsMax;
    if (!Array.isArray(values)) this.#searchValue(values, found);
    else
      for (let i = 0; i < values.length && this.#comparisonsLeft > 0; i++)
        this.#searchValue(values[i], found);
    const comparisons = this.#comparisonsMax - this.#comparisonsLeft;
    matchingSteps.total += Math.ceil(comparisons / COMPARISONS_PER_STEP);
    return this.#comparisonsLeft > 0;
  }

  #searchValue(value: unknown, found: Int32Array): void {
    this.#comparisonsLeft--;
    if (typeof value === "string") this.#matchLabel(0, 0, value, 0, found);
  }

  #matchLabel(node: number, start: number, value: string, from: number, found: Int32Array): void {
    const labels = this.#labels;
    let offset = start;
    let at = from;
    let code = labels[offset++] as number;
    for (; code > REST_CODE && code === codeAt(value, at); at++) code = labels[offset++] as number;
    this.#comparisonsLeft -= offset - start;
    if (code > REST_CODE || this.#comparisonsLeft <= 0) return;
    if (code === END) this.#matchChildren(node, value, at, found);
    else if (code === REST_CODE) this.#matchChildren(node, value, value.length, found);
    else this.#matchWildcard(node, offset, value, at, found);
  }

  /** `offset` follows the wildcard. */
  #matchWildcard(
    node: number,
    offset: number,
    value: string,
    from: number,
    found: Int32Array,
  ): void {
    const last = this.#labels[offset - 1] === IN_SEGMENT_CODE ? SLASH : END;
    const wanted = this.#labels[offset] as number;
    for (let at = from; --this.#comparisonsLeft > 0; at++) {
      const code = codeAt(value, at);
      if (wanted === code || wanted === END) this.#matchLabel(node, offset, value, at, found);
      if (code === last || code === END) return;
    }
  }

  #matchChildren(node: number, value: string, at: number, found: Int32Array): void {
    const nodes = this.#nodes;
    const code = codeAt(value, at);
    const itemsAt = node + 2 + (nodes[node + 1] as number);
    const end = code === END ? itemsAt + 1 + (nodes[itemsAt] as number) : itemsAt;
    this.#comparisonsLeft -= (end - node) >> 1;
    for (let i = node + 2; i < itemsAt; i += 2)
      if (nodes[i] === code || (nodes[i] as number) <= REST_CODE) {
        const child = nodes[i + 1] as number;
        this.#matchLabel(child, nodes[child] as number, value, at, found);
      }
    for (let i = itemsAt + 1; i < end; i += 2) {
      const word = nodes[i] as number;
      found[word] = (found[word] as number) | (nodes[i + 1] as number);
    }
  }
}

/** Reads a character of a value as normalize() writes that of a glob. */
function codeAt(value: string, at: number): number {
  if (at >= value.length) return END;
  const code = value.charCodeAt(at);
  if (code < 32 || code > UNPRINTABLE) return UNPRINTABLE;
  return code >= 65 && code <= 90 ? code + 32 : code;
}

const UNPRINTABLES = new RegExp(`[^ -~${ANY_TEXT}${ANY_IN_SEGMENT}]`, "g");
const ADJACENT_WILDCARDS = new RegExp(`[${ANY_TEXT}${ANY_IN_SEGMENT}]{2,}`, "g");

function normalize(glob: Glob): Glob {
  const text = (glob.length > GLOB_CHARS_MAX ? glob.slice(0, GLOB_CHARS_MAX) + ANY_TEXT : glob)
    .replace(UNPRINTABLES, "\x7f")
    .replace(ADJACENT_WILDCARDS, wildcardFor)
    .toLowerCase();
  return text.endsWith(ANY_TEXT) ? text.slice(0, -1) + ANY_REST : text;
}

/** Returns the narrower wildcard that matches all that the glob matches. */
export const wildcardFor = (glob: Glob): Glob =>
  glob.includes(ANY_TEXT) || glob.includes("/") ? ANY_TEXT : ANY_IN_SEGMENT;

function writeNodes(itemsByGlob: ReadonlyMap<Glob, readonly number[]>) {
  const labels: number[] = [];
  const nodes: number[] = [];
  /** The globs are sorted, and equal before `from`. */
  const writeNode = (globs: readonly Glob[], from: number): void => {
    const first = globs[0] ?? "";
    const last = globs.at(-1) ?? "";
    let at = from;
    nodes.push(labels.length);
    while (at < first.length && first[at] === last[at]) labels.push(first.charCodeAt(at++));
    labels.push(END);
    const children = new Map<number, Glob[]>();
    for (const glob of globs) if (glob.length > at) addTo(children, glob.charCodeAt(at), glob);
    let childAt = nodes.push(2 * children.size);
    for (const code of children.keys()) nodes.push(code, 0);
    const words = toWords(itemsByGlob.get(first.slice(0, at)));
    nodes.push(words.length, ...words);
    for (const child of children.values()) {
      nodes[childAt + 1] = nodes.length;
      childAt += 2;
      writeNode(child, at);
    }
  };
  writeNode([...itemsByGlob.keys()].sort(), 0);
  return { nodes, labels };
}

/** Returns the pairs (word, bits) of a bit set, without its empty words. */
function toWords(items: readonly number[] = []): number[] {
  const pairs: number[] = [];
  for (const item of items) {
    if (pairs.at(-2) !== item >> 5) pairs.push(item >> 5, 0);
    pairs.push((pairs.pop() as number) | (1 << (item & 31)));
  }
  return pairs;
}
