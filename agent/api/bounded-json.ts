// Applies the input limits to a JSON text before JSON.parse() sees it, and parses a large text in
// steps. One call of JSON.parse() on 32 MiB can take seconds and gigabytes.
import { err, ok, type Result } from "#agent/base/result.ts";
import { DOCUMENTS_MAX, NESTING_MAX, STEP_VALUES_MAX } from "./input-limits.ts";

const SCAN_STEP_CHARS = 1_048_576;
/** A step parses whole items, and ends with the first item beyond this many values. */
const PARSE_STEP_VALUES = 20_000;
/** The runtime interns strings, and growing its table beyond two million took 900 ms in one step. */
const DIFFERENT_STRINGS_MAX = 750_000;
const HASHES_MAX = 2 ** 23;
const [QUOTE, COMMA, OPEN_LIST, BACKSLASH, CLOSE_LIST, OPEN, CLOSE] = [
  34, 44, 91, 92, 93, 123, 125,
];

/**
 * The error is a predicate that names the exceeded limit. The value is undefined for invalid JSON.
 * `pause` runs between the steps.
 */
export async function parseBoundedJson(
  text: string,
  valuesMax: number,
  pause?: () => Promise<void>,
): Promise<Result<unknown, string>> {
  const outline = new Outline(text, valuesMax);
  for (let end = 0; end < text.length; await pause?.()) {
    end = Math.min(text.length, end + SCAN_STEP_CHARS);
    const reason = outline.scanTo(end);
    if (reason !== undefined) return err(reason);
  }
  if (outline.depth !== 0) return ok(undefined);
  try {
    const isSmall = outline.values < PARSE_STEP_VALUES;
    return ok(isSmall ? JSON.parse(text) : await parseInSteps(text, outline.lists, pause));
  } catch {
    return ok(undefined);
  }
}

/** Parses the outer lists part by part, and the rest with each such list replaced by its index. */
async function parseInSteps(text: string, lists: Outline["lists"], pause?: () => Promise<void>) {
  const parsed: unknown[][] = [];
  let [rest, restFrom] = ["", 0];
  for (const cuts of lists) {
    const items = await parseList(text, cuts, pause);
    rest += `${text.slice(restFrom, cuts[0])}[${parsed.push(items) - 1}`;
    restFrom = cuts.at(-1) ?? 0;
  }
  const root = JSON.parse(rest + text.slice(restFrom));
  if (Array.isArray(root)) return parsed[0];
  for (const key in root) if (Array.isArray(root[key])) root[key] = parsed[root[key][0]];
  return root;
}

async function parseList(text: string, cuts: readonly number[], pause?: () => Promise<void>) {
  const items: unknown[] = [];
  for (let i = 1; i < cuts.length; i++) {
    const part: unknown[] = JSON.parse(`[${text.slice((cuts[i - 1] ?? 0) + 1, cuts[i])}]`);
    if (part.length === 0 && cuts.length > 2) throw new SyntaxError("a comma without an item");
    for (const item of part) items.push(item);
    await pause?.();
  }
  return items;
}

/** Counts brackets and commas outside strings. JSON.parse() finds all errors of syntax. */
class Outline {
  /**
   * The outer lists: the root, or its fields. Each has the offsets of its brackets, and between them
   * those of the commas that end a step.
   */
  readonly lists: number[][] = [];
  values = 0;
  depth = 0;
  readonly #text: string;
  readonly #valuesMax: number;
  #at = 0;
  #isInString = false;
  #hash = 0;
  /** Marks the hash of each string. Collisions make the count of different strings slightly low. */
  readonly #hashes: Uint8Array;
  #strings = 0;
  #valuesOutsideLists = 0;
  /** The open outer list. `itemFrom` and `stepFrom` are earlier counts of `values`. */
  #list:
    | { cuts: number[]; depth: number; items: number; itemFrom: number; stepFrom: number }
    | undefined;

  constructor(text: string, valuesMax: number) {
    this.#text = text;
    this.#valuesMax = valuesMax;
    this.#hashes = new Uint8Array(Math.min(HASHES_MAX, text.length));
  }

  scanTo(end: number): string | undefined {
    let reason: string | undefined;
    for (; this.#at < end && reason === undefined; this.#at++) {
      const code = this.#text.charCodeAt(this.#at);
      if (this.#isInString) this.#readString(code);
      else if (code === QUOTE) this.#isInString = true;
      else if (code === CLOSE || code === CLOSE_LIST) this.#close();
      else if (code === COMMA || code === OPEN || code === OPEN_LIST) reason = this.#count(code);
    }
    const hasTooMany = this.#strings > DIFFERENT_STRINGS_MAX;
    return hasTooMany ? `has more than ${DIFFERENT_STRINGS_MAX} different strings` : reason;
  }

  #readString(code: number): void {
    if (code === BACKSLASH) this.#hash ^= this.#text.charCodeAt(++this.#at);
    this.#hash = Math.imul(this.#hash ^ code, 0x01000193); // FNV-1a
    if (code !== QUOTE) return;
    const slot = (this.#hash >>> 1) % this.#hashes.length;
    if (this.#hashes[slot] === 0) this.#strings++;
    this.#hashes[slot] = 1;
    this.#hash = 0;
    this.#isInString = false;
  }

  #close(): void {
    if (this.depth-- !== this.#list?.depth) return;
    this.lists.push([...this.#list.cuts, this.#at]);
    this.#list = undefined;
  }

  #count(code: number): string | undefined {
    const values = ++this.values;
    const list = this.#list;
    if (values > this.#valuesMax) return `has more than ${this.#valuesMax} values`;
    if (code !== COMMA && ++this.depth > NESTING_MAX)
      return `is nested more than ${NESTING_MAX} levels deep`;
    if ((list ? values - list.itemFrom : ++this.#valuesOutsideLists) > STEP_VALUES_MAX)
      return `has an item with more than ${STEP_VALUES_MAX} values`;
    if (list === undefined && code === OPEN_LIST && this.depth <= 2)
      this.#list = {
        cuts: [this.#at],
        depth: this.depth,
        items: 1,
        itemFrom: values,
        stepFrom: values,
      };
    if (code !== COMMA || this.depth !== list?.depth) return undefined;
    if (++list.items > DOCUMENTS_MAX) return `has a list of more than ${DOCUMENTS_MAX} items`;
    list.itemFrom = values;
    if (values - list.stepFrom < PARSE_STEP_VALUES) return undefined;
    list.stepFrom = values;
    list.cuts.push(this.#at);
    return undefined;
  }
}
