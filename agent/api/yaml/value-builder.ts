// Builds a document's value from the events of js-yaml, as Kubernetes does (sigs.k8s.io/yaml 1.6.0).
// The library's own builder has other merges, and keeps no positions.
import { CORE_SCHEMA, EVENT_ID, type Event, getScalarValue, SCALAR_STYLE } from "js-yaml";
import { INPUT_VALUES_MAX } from "#agent/api/input-limits.ts";
import { isMapping } from "#agent/api/schema/document.ts";

/** Keys that the merges of one document copy. An alias shares its value, but a merge copies it. */
const MERGED_KEYS_MAX = 100_000;
/** A text counts as one more value for each this many characters. */
const CHARS_PER_VALUE = 64;
/** The integers of YAML 1.1, without base 60. A leading zero means octal. */
const INTEGER = /^[-+]?(?:0b_*[01][01_]*|0x_*[\da-fA-F][\da-fA-F_]*|0[0-7_]*|[1-9][\d_]*)$/;

export class InvalidValue extends Error {}

export class ValueBuilder {
  /** Keys that a mapping repeats, and keys whose value a later `<<` changes. The last value applies. */
  readonly replaced: { offset: number; key: string; isByMerge: boolean }[] = [];
  /** If set, it receives the offset of each key and item of each collection. */
  offsets: Map<unknown, Map<string, number>> | undefined;
  /** The offset of the node that was read last. */
  offset = 0;
  readonly #text: string;
  readonly #events: readonly Event[];
  readonly #input: { aliasedValues: number };
  readonly #anchors = new Map<string, { value: unknown; size: number }>();
  /** The first event opens the document. */
  #next = 1;
  #size = 0;
  #mergedKeys = 0;

  /** All documents of a command share `input`, because an alias makes a short text expensive. */
  constructor(text: string, events: readonly Event[], input: { aliasedValues: number }) {
    this.#text = text;
    this.#events = events;
    this.#input = input;
  }

  /** Reads the next node. Throws InvalidValue for an invalid alias, key or merge. */
  read(): unknown {
    const event = this.#events[this.#next];
    this.#seek();
    this.#next++;
    if (event === undefined || !("anchorStart" in event)) return null;
    const name = event.anchorStart < 0 ? "" : this.#text.slice(event.anchorStart, event.anchorEnd);
    if (event.type === EVENT_ID.ALIAS) return this.#alias(name);
    const sizeBefore = this.#size++;
    let value: unknown;
    if (event.type === EVENT_ID.SCALAR) value = this.#scalar(event);
    else value = event.type === EVENT_ID.MAPPING ? this.#mapping() : this.#list();
    if (name !== "") this.#anchors.set(name, { value, size: this.#size - sizeBefore });
    return value;
  }

  /** Moves `offset` to the next node. At the end of a collection, skips that end and returns false. */
  #seek(): boolean {
    const event = this.#events[this.#next];
    if (event === undefined || !("anchorStart" in event)) {
      this.#next++;
      return false;
    }
    if (event.type === EVENT_ID.SCALAR) this.offset = Math.max(this.offset, event.valueStart);
    else this.offset = event.type === EVENT_ID.ALIAS ? event.anchorStart : event.start;
    return true;
  }

  #alias(name: string): unknown {
    const anchor = this.#anchors.get(name);
    if (anchor === undefined) throw new InvalidValue(`has no anchor before the alias *${name}`);
    this.#size += anchor.size;
    this.#input.aliasedValues += anchor.size;
    if (this.#input.aliasedValues <= INPUT_VALUES_MAX) return anchor.value;
    throw new InvalidValue(`has aliases for more than ${INPUT_VALUES_MAX} values: use fewer`);
  }

  #scalar(event: Extract<Event, { valueStart: number }>): unknown {
    const text = getScalarValue(this.#text, event);
    if (
      text.includes("\ufffd") &&
      this.#text.slice(event.valueStart, event.valueEnd).includes("\ufffd")
    )
      throw new InvalidValue("has a character that is not UTF-8: save the file as UTF-8");
    this.#size += Math.floor(text.length / CHARS_PER_VALUE);
    const tag = event.tagStart < 0 ? "" : this.#text.slice(event.tagStart, event.tagEnd);
    if (tag === "!!binary") return Buffer.from(text, "base64").toString();
    const isResolved =
      tag === "" ? event.style === SCALAR_STYLE.PLAIN : /[!:](?:int|float|bool|null)>?$/.test(tag);
    if (!isResolved) return text;
    if (!INTEGER.test(text)) return CORE_SCHEMA.resolveImplicitScalarTag(text).value;
    const digits = text.replace(/[-+_]/g, "").replace(/^0(?=\d)/, "0o");
    return (text.startsWith("-") ? -1 : 1) * Number(digits);
  }

  #list(): unknown[] {
    const list: unknown[] = [];
    const offsets = this.offsets?.set(list, new Map()).get(list);
    while (this.#seek()) {
      offsets?.set(String(list.length), this.offset);
      list.push(this.read());
    }
    return list;
  }

  #mapping(): object {
    const mapping: Record<string, unknown> = {};
    const offsets = this.offsets?.set(mapping, new Map()).get(mapping);
    /** The keys that only a merge has set. */
    let merged: Set<string> | undefined;
    while (this.#seek()) {
      const { offset } = this;
      const written = this.read() ?? "";
      if (typeof written === "object")
        throw new InvalidValue("has a mapping or list as a key: render a template first");
      const key = String(written);
      const value = this.read();
      if (key === "<<" && !/["']/.test(this.#text.charAt(offset - 1))) {
        merged ??= new Set();
        this.#merge(mapping, value, offset, merged);
        continue;
      }
      if (Object.hasOwn(mapping, key) && !merged?.delete(key))
        this.replaced.push({ offset, key, isByMerge: false });
      offsets?.set(key, offset);
      put(mapping, key, value);
    }
    return mapping;
  }

  /** Unlike in the YAML specification, a merge also replaces the keys before it. */
  #merge(mapping: Record<string, unknown>, from: unknown, offset: number, added: Set<string>) {
    for (const [key, value] of this.#entriesOf([from].flat())) {
      if (!Object.hasOwn(mapping, key)) added.add(key);
      else if (mapping[key] !== value) this.replaced.push({ offset, key, isByMerge: true });
      put(mapping, key, value);
    }
  }

  /** An earlier mapping wins. */
  #entriesOf(mappings: readonly unknown[]): ReadonlyMap<string, unknown> {
    const entries = mappings.toReversed().flatMap((one) => {
      if (!isMapping(one))
        throw new InvalidValue(
          "has a `<<` whose value is neither a mapping nor a list of mappings",
        );
      const own = Object.entries(one);
      this.#mergedKeys += own.length;
      if (this.#mergedKeys <= MERGED_KEYS_MAX) return own;
      throw new InvalidValue(
        `merges more than ${MERGED_KEYS_MAX} keys with \`<<\`: split the document`,
      );
    });
    return new Map(entries);
  }
}

/** An assignment to `__proto__` would change the prototype. */
function put(mapping: Record<string, unknown>, key: string, value: unknown): void {
  if (key !== "__proto__") mapping[key] = value;
  else Object.defineProperty(mapping, key, { value, writable: true, enumerable: true });
}
