// Reads a document by what one agent can enforce, and notes every part that it cannot. Nothing is copied and no path is written
// while all is known, which is nearly always.
import { isMapping, type Mapping } from "../../api/schema/document.ts";
import { conditionCapability } from "../../api/schema/policy-values.ts";
import {
  ENFORCED_BY_ALL,
  ENFORCED_SINCE,
  FIELD_SETS,
  FIELDS,
  NAMESPACES_CAPABILITY,
  PRESENCE_CAPABILITY,
  ROUTE_CLAIMS_CAPABILITY,
  TEMPLATE_CAPABILITY,
} from "./enforced-fields.ts";
import { FORMS, type Form } from "./value-forms.ts";

interface KnownField {
  readonly fields: Map<string, KnownField>;
  /** What it may hold, where the list names words. */
  readonly values: Set<string>;
  readonly form: Form | undefined;
}

/** What one agent can enforce: `APIVERSION/KIND`, `KIND.FIELD`, `KIND.FIELD=WORD` and names of FIELD_SETS, as agents announce it. */
export class Capabilities {
  readonly #kinds = new Set<string>();
  readonly #fields = fieldOf("");

  constructor(values: Iterable<string>) {
    for (const word of [...values].flatMap((one) => FIELD_SETS.get(one) ?? one)) {
      if (word.includes("/")) this.#kinds.add(word).add(word.slice(word.lastIndexOf("/") + 1));
      else this.#add(word);
    }
  }

  /** In some served version. */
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
      const next = at.fields.get(name) ?? fieldOf(prefix);
      at.fields.set(name, next);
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

/** Of this version. */
export const OWN_CAPABILITIES = new Capabilities([...ENFORCED_BY_ALL, ...ENFORCED_SINCE]);

/** A place in the document, with the field that it is. Its text is made when somebody is told. */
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
  /** An item of a list, or a value under a name that the writer chose. */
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

/** Unknown parts of one document that are told by name. */
const REPORTED_MAX = 8;
const PATH_CHARS_MAX = 160;

export class DocumentReader {
  /** Paths of parts that cannot be enforced; the first of them only. */
  readonly unknown: string[] = [];
  #count = 0;

  /** How many parts were unknown so far. */
  get count(): number {
    return this.#count;
  }

  note(path: FieldPath): void {
    if (this.#count++ < REPORTED_MAX) this.unknown.push(path.text.slice(0, PATH_CHARS_MAX));
  }

  /** The entries that can be enforced; the others are noted. The mapping itself, if that is all of them. */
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

  list(value: unknown, path: FieldPath): readonly unknown[] {
    if (Array.isArray(value)) return value;
    this.note(path);
    return [];
  }

  /** Where no schema accepts an empty list, one is as unknown as none. */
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
  if (field.form === undefined || field.form(value)) return true;
  if (field.fields.has(ROUTE_CLAIMS_CAPABILITY) || field.fields.has(PRESENCE_CAPABILITY))
    return FORMS.matches(value);
  if (field.fields.has(NAMESPACES_CAPABILITY)) return FORMS.list(value);
  return field.fields.has(TEMPLATE_CAPABILITY) && FORMS.templates(value);
}
