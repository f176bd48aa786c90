// Reads a document by what one agent can enforce, and notes every part that it cannot. Nothing is copied and no path is written
// while all is known, which is nearly always.
import { isMapping, type Mapping } from "../../api/schema/document.ts";
import { conditionWord } from "../../api/schema/policy-values.ts";
import {
  CLAIMS_WORD,
  ENFORCED_BY_ALL,
  ENFORCED_SINCE,
  FIELD_SETS,
  FIELDS,
  NAMESPACES_WORD,
  PRESENCE_WORD,
  TEMPLATE_WORD,
} from "./enforced-fields.ts";
import { FORMS, type Form } from "./value-forms.ts";

interface KnownField {
  readonly fields: Map<string, KnownField>;
  /** What it may hold, where the list names words. */
  readonly words: Set<string>;
  readonly form: Form | undefined;
}

/** What one agent can enforce: `APIVERSION/KIND`, `KIND.FIELD`, `KIND.FIELD=WORD` and names of FIELD_SETS, as agents announce it. */
export class Vocabulary {
  readonly #kinds = new Set<string>();
  readonly #fields = fieldOf("");

  constructor(words: Iterable<string>) {
    for (const word of [...words].flatMap((one) => FIELD_SETS.get(one) ?? one)) {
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
    let so = "";
    for (const name of path.split(".")) {
      so = so === "" ? name : `${so}.${name}`;
      const next = at.fields.get(name) ?? fieldOf(so);
      at.fields.set(name, next);
      at = next;
    }
    if (word !== undefined) at.words.add(word);
  }
}

function fieldOf(path: string): KnownField {
  const form = FIELDS.get(path);
  return {
    fields: new Map(),
    words: new Set(),
    form: typeof form === "string" ? FORMS[form] : undefined,
  };
}

/** Of this version. */
export const OWN_VOCABULARY = new Vocabulary([...ENFORCED_BY_ALL, ...ENFORCED_SINCE]);

/** A place in the document, with the field that it is. Its text is made when somebody is told. */
export class Place {
  readonly field: KnownField | undefined;
  readonly #parent: Place | undefined;
  readonly #part: string | number;

  constructor(part: string | number, field: KnownField | undefined, parent?: Place) {
    this.#part = part;
    this.field = field;
    this.#parent = parent;
  }

  in(name: string): Place {
    return new Place(name, this.field?.fields.get(name), this);
  }
  /** An item of a list, or a value under a name that the writer chose. */
  item(key: string | number): Place {
    return new Place(typeof key === "number" ? key : JSON.stringify(key), this.field, this);
  }

  get text(): string {
    const before = this.#parent?.text;
    if (before === undefined) return String(this.#part);
    const isItem = typeof this.#part === "number" || this.#part.startsWith('"');
    return isItem ? `${before}[${this.#part}]` : `${before}.${this.#part}`;
  }
}

/** Unknown parts of one document that are told by name. */
const SHOWN_MAX = 8;
const SHOWN_CHARS_MAX = 160;

export class DocumentReader {
  /** Paths of parts that cannot be enforced; the first of them only. */
  readonly unknown: string[] = [];
  #count = 0;

  /** How many parts were unknown so far. */
  get count(): number {
    return this.#count;
  }

  note(place: Place): void {
    if (this.#count++ < SHOWN_MAX) this.unknown.push(place.text.slice(0, SHOWN_CHARS_MAX));
  }

  /** The entries that can be enforced; the others are noted. The mapping itself, if that is all of them. */
  read(value: unknown, place: Place): Mapping {
    if (!isMapping(value)) {
      this.note(place);
      return {};
    }
    const before = this.#count;
    for (const name of Object.keys(value))
      if (value[name] !== undefined && !isKnown(value[name], name, place))
        this.note(place.in(name));
    if (this.#count === before) return value;
    return Object.fromEntries(
      Object.entries(value).filter(([name, inner]) => isKnown(inner, name, place)),
    );
  }

  list(value: unknown, place: Place): readonly unknown[] {
    if (Array.isArray(value)) return value;
    this.note(place);
    return [];
  }

  /** Where no schema accepts an empty list, one is as unknown as none. */
  filledList(value: unknown, place: Place): readonly unknown[] {
    const items = this.list(value, place);
    if (Array.isArray(value) && items.length === 0) this.note(place);
    return items;
  }
}

function isKnown(value: unknown, name: string, place: Place): boolean {
  const field = place.field?.fields.get(name);
  if (field === undefined) return false;
  if (field.words.size > 0)
    return typeof value === "string" && field.words.has(conditionWord(value));
  if (field.form === undefined || field.form(value)) return true;
  if (field.fields.has(CLAIMS_WORD) || field.fields.has(PRESENCE_WORD)) return FORMS.matches(value);
  if (field.fields.has(NAMESPACES_WORD)) return FORMS.list(value);
  return field.fields.has(TEMPLATE_WORD) && FORMS.templates(value);
}
