// Reads a document against one agent's capabilities, and records every part that the agent cannot
// enforce. In the usual case that everything is supported, nothing is copied and no path string is
// built.
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { conditionCapability } from "#agent/api/schema/policy-values.ts";
import {
  ENFORCED,
  FIELD_SETS,
  FIELDS,
  OWN_FIELD_SET,
  PREVIOUS_FIELD_SET,
} from "./enforced-fields.ts";
import { FORMS, type Form } from "./value-forms.ts";

interface KnownField {
  readonly fields: Map<string, KnownField>;
  /** The allowed values, if the capabilities enumerate them. */
  readonly values: Set<string>;
  readonly form: Form | undefined;
}

/**
 * The kinds and fields that one agent can enforce, parsed from its announcement: `APIVERSION/KIND`,
 * `KIND.FIELD`, `KIND.FIELD=WORD` and names of FIELD_SETS.
 */
export class Capabilities {
  /** True if the agent lacks NEW_FIELDS. */
  readonly isPreviousRelease: boolean;
  readonly #kinds = new Set<string>();
  readonly #fields = fieldOf("");

  constructor(values: Iterable<string>) {
    const entries = [...values];
    this.isPreviousRelease =
      entries.includes(PREVIOUS_FIELD_SET) && !entries.includes(OWN_FIELD_SET);
    for (const word of entries.flatMap((one) => FIELD_SETS.get(one) ?? one)) {
      if (word.includes("/")) this.#kinds.add(word).add(word.slice(word.lastIndexOf("/") + 1));
      else this.#add(word);
    }
  }

  /** True if any version of the kind is supported. */
  hasKind(kind: string): boolean {
    return this.#kinds.has(kind);
  }
  hasVersion(apiVersion: string, kind: string): boolean {
    return this.#kinds.has(`${apiVersion}/${kind}`);
  }
  fieldsOf(kind: string): KnownField | undefined {
    return this.#fields.fields.get(kind);
  }

  #add(text: string): void {
    const [path = "", word] = text.split("=", 2);
    let at = this.#fields;
    let prefix = "";
    for (const name of path.split(".")) {
      prefix = prefix === "" ? name : `${prefix}.${name}`;
      const next = at.fields.getOrInsertComputed(name, () => fieldOf(prefix));
      at = next;
    }
    if (word !== undefined) at.values.add(word);
  }
}

function fieldOf(path: string): KnownField {
  const form = FIELDS.get(path);
  return {
    fields: new Map(),
    values: new Set(),
    form: typeof form === "string" ? FORMS[form] : undefined,
  };
}

/** The capabilities of this build. */
export const OWN_CAPABILITIES = new Capabilities(ENFORCED);

/** A path in the document, with its known field. The text is built only when it is reported. */
export class FieldPath {
  readonly field: KnownField | undefined;
  readonly #parent: FieldPath | undefined;
  readonly #part: string | number;

  constructor(part: string | number, field: KnownField | undefined, parent?: FieldPath) {
    this.#part = part;
    this.field = field;
    this.#parent = parent;
  }

  in(name: string): FieldPath {
    return new FieldPath(name, this.field?.fields.get(name), this);
  }
  /** A list item, or a value under a user-chosen key. */
  item(key: string | number): FieldPath {
    return new FieldPath(typeof key === "number" ? key : JSON.stringify(key), this.field, this);
  }

  get text(): string {
    const before = this.#parent?.text;
    if (before === undefined) return String(this.#part);
    const isItem = typeof this.#part === "number" || this.#part.startsWith('"');
    return isItem ? `${before}[${this.#part}]` : `${before}.${this.#part}`;
  }
}

/** Maximum number of unknown paths reported per document. */
const REPORTED_MAX = 8;
const PATH_CHARS_MAX = 160;

export class DocumentReader {
  /** The first paths of the parts that cannot be enforced. */
  readonly unknown: string[] = [];
  #count = 0;

  /** The number of unknown parts so far. */
  get count(): number {
    return this.#count;
  }

  note(path: FieldPath): void {
    if (this.#count++ < REPORTED_MAX) this.unknown.push(path.text.slice(0, PATH_CHARS_MAX));
  }

  /**
   * Returns the supported entries and records the others. Returns the mapping itself if all are
   * supported.
   */
  read(value: unknown, path: FieldPath): Mapping {
    if (!isMapping(value)) {
      this.note(path);
      return {};
    }
    const before = this.#count;
    for (const name of Object.keys(value))
      if (value[name] !== undefined && !isKnown(value[name], name, path)) this.note(path.in(name));
    if (this.#count === before) return value;
    return Object.fromEntries(
      Object.entries(value).filter(([name, inner]) => isKnown(inner, name, path)),
    );
  }

  /**
   * Like `read`, for nested mappings and lists too. A value that is fully supported keeps its
   * identity.
   */
  readDeep(value: unknown, path: FieldPath): Mapping {
    let known = this.read(value, path);
    for (const [name, inner] of Object.entries(known)) {
      const at = path.in(name);
      if (inner === undefined || at.field?.fields.size === 0) continue;
      const before = this.#count;
      const read = Array.isArray(inner)
        ? inner.map((item, i) => this.readDeep(item, at.item(i)))
        : this.readDeep(inner, at);
      if (this.#count > before) known = { ...known, [name]: read };
    }
    return known;
  }

  list(value: unknown, path: FieldPath): readonly unknown[] {
    if (Array.isArray(value)) return value;
    this.note(path);
    return [];
  }

  /** For lists that no schema allows to be empty. An empty list counts as unknown. */
  nonEmptyList(value: unknown, path: FieldPath): readonly unknown[] {
    const items = this.list(value, path);
    if (Array.isArray(value) && items.length === 0) this.note(path);
    return items;
  }
}

function isKnown(value: unknown, name: string, path: FieldPath): boolean {
  const field = path.field?.fields.get(name);
  if (field === undefined) return false;
  if (field.values.size > 0)
    return typeof value === "string" && field.values.has(conditionCapability(value));
  return field.form === undefined || field.form(value);
}
