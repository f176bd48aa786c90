// The headers or trailers of one message, as plug-ins see them. Every change is validated here, so a
// plug-in can neither break the message's framing nor forge an identity.
import { bytesOf } from "#agent/base/bytes.ts";
import { INLINE_HEADERS } from "#agent/plugin/attributes.ts";
import { PairWriter } from "#agent/plugin/header-pairs.ts";
import type { HeaderMap } from "#agent/plugin/plugin.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { mayBeTrailer } from "#agent/protocol/http1/body.ts";
import { HEAD_LIMITS } from "#agent/protocol/http1/head.ts";

export interface Field {
  /** In lower case. */
  readonly name: string;
  readonly value: string;
  /** The name as it was received. Undefined if a plug-in has written the field. */
  readonly spelling: string | undefined;
}

/** The fields with which a message has arrived. */
export interface ReceivedFields {
  readonly length: number;
  valuesOf(name: string): readonly string[];
  list(): readonly Field[];
  /** Writes the fields of list(), as `headers` has removed or replaced them. */
  writeTo(writer: PairWriter, headers: MessageHeaders): void;
  /** No other call follows. */
  release(): void;
}

export type Section = "request" | "response" | "trailers";

/** The agent frames each message itself, and handles the hop. */
const HOP_BY_HOP = new Set([
  "connection",
  "keep-alive",
  "proxy-connection",
  "te",
  "transfer-encoding",
  "upgrade",
  "expect",
]);
const IDENTITY = /^x-(?:forwarded-client-cert$|forwarded-for$|ironmesh-)/;
const NAME = /^[a-z0-9!#$%&'*+.^_`|~-]+$/;
const VALUE = /^[\t\x20-\x7e\x80-\xff]*$/;
/** The fields that a message has at most once, with the forms of their values. */
const SINGLE: Readonly<Record<Section, ReadonlyMap<string, RegExp>>> = {
  request: new Map([
    [":authority", /^[\x21-\x7e]+$/],
    [":path", /^\/[\x21-\x7e\x80-\xff]*$/],
    [":method", /^[A-Za-z0-9_-]+$/],
    ["content-length", /^\d{1,15}$/],
  ]),
  response: new Map([
    [":status", /^[2-5]\d\d$/],
    ["content-length", /^\d{1,15}$/],
  ]),
  trailers: new Map(),
};
/** Bounds the cost of a lookup. The limits of a forwarded head apply later. */
const CHANGES_MAX = 256;
export const NO_TEXTS: readonly string[] = [];
export const NO_FIELDS: readonly Field[] = [];

/** CGI, WSGI and PHP read `x_user` as `x-user`, so a reserved name covers all such spellings. */
export const foldName = (name: string): string => name.replace(/[^a-z0-9]/g, "-");

export class MessageHeaders implements HeaderMap {
  /** The fields that plug-ins have written, with pseudo-headers. */
  added = NO_FIELDS;
  /** The names that were removed or replaced, also if the message had no such field. */
  removed = NO_TEXTS;
  /**
   * True after an invalid or oversized change. The message must then fail, because it may still have
   * the client's value that the plug-in meant to replace.
   */
  isInvalid = false;
  #source: ReceivedFields;
  #received: readonly Field[] | undefined;
  readonly #section: Section;
  readonly #reserved: readonly string[];
  /** The size of the fields that plug-ins have written. */
  #addedBytes = 0;

  /** `reserved` has further names that only the agent may write, in the form of foldName(). */
  constructor(section: Section, fields: ReceivedFields | readonly Field[], reserved = NO_TEXTS) {
    this.#section = section;
    this.#source = "list" in fields ? fields : listed(fields);
    this.#reserved = reserved;
  }

  /** The fields before any change. */
  get received(): readonly Field[] {
    this.#received ??= this.#source.list();
    return this.#received;
  }

  /** The fields after all changes. Pseudo-headers keep their positions. */
  get fields(): readonly Field[] {
    const { added } = this;
    const removed = new Set(this.removed);
    const kept = this.received.flatMap((one) => {
      if (!removed.has(one.name)) return one;
      return isPseudo(one) ? added.filter(({ name }) => name === one.name) : [];
    });
    return [...kept, ...added.filter((one) => !isPseudo(one))];
  }

  get isChanged(): boolean {
    return this.added.length > 0 || this.removed.length > 0;
  }

  get size(): number {
    return this.removed.length > 0 ? this.fields.length : this.#source.length + this.added.length;
  }

  values(given: string): readonly string[] {
    const name = this.#resolve(given);
    return valuesIn(
      this.added,
      name,
      this.isRemoved(name) ? NO_TEXTS : this.#source.valuesOf(name),
    );
  }

  isRemoved(name: string): boolean {
    return this.removed.length > 0 && this.removed.includes(name);
  }

  /** Frees the received fields' memory for another message. They then read as absent. */
  release(): void {
    this.#source.release();
    this.#source = RELEASED;
  }

  entries(): readonly HeaderField[] {
    return this.fields.map(({ name, value }) => [name, value]);
  }

  serialize(): Uint8Array {
    const writer = new PairWriter(this.#source.length + this.added.length);
    this.#source.writeTo(writer, this);
    for (const field of this.added) if (!isPseudo(field)) writer.add(field.name, field.value);
    return writer.finish();
  }

  /** Skips a removed field, and gives a pseudo-header its new value. */
  writeReceived(writer: PairWriter, name: string, value: string): void {
    if (!this.isRemoved(name)) writer.add(name, value);
    else if (name.startsWith(":")) writer.add(name, this.values(name)[0] as string);
  }

  add(given: string, value: string): boolean {
    const name = this.#resolve(given);
    if (this.#formOf(name) !== undefined) return this.set(name, value);
    if (!this.#isWritable(name)) return false;
    if (this.#section !== "trailers" && INLINE_HEADERS[this.#section].has(name)) {
      const earlier = this.values(name);
      if (earlier.length > 0) return this.set(name, [...earlier, value].filter(Boolean).join(","));
    }
    if (!this.#accepts(name, value)) return this.#invalidate();
    this.#append(name, value);
    return true;
  }

  set(given: string, value: string): boolean {
    const name = this.#resolve(given);
    const form = this.#formOf(name);
    if (form === undefined && !this.#isWritable(name)) return false;
    if (form?.test(value) === false || !this.#accepts(name, value) || !this.#noteRemoved(name))
      return this.#invalidate();
    this.#drop(name);
    this.#append(name, value);
    return true;
  }

  remove(given: string): boolean {
    const name = this.#resolve(given);
    if (!this.#isWritable(name)) return false;
    if (!this.#noteRemoved(name)) return this.#invalidate();
    this.#drop(name);
    return true;
  }

  /** As in Envoy, `host` is another name of `:authority`. */
  #resolve(name: string): string {
    return name === "host" && this.#section === "request" ? ":authority" : name;
  }

  #formOf(name: string): RegExp | undefined {
    return name.startsWith(":") || name === "content-length"
      ? SINGLE[this.#section].get(name)
      : undefined;
  }

  #isWritable(name: string): boolean {
    const folded = writableNames.get(name) ?? checkName(name);
    if (folded === undefined) return false;
    if (this.#section === "trailers") return mayBeTrailer(bytesOf(name), 0, name.length);
    return this.#section === "response" || !this.#reserved.includes(folded);
  }

  #accepts(name: string, value: string): boolean {
    if (this.added.length >= CHANGES_MAX) return false;
    const bytes = this.#addedBytes + name.length + value.length;
    return bytes <= HEAD_LIMITS.headBytesMax && VALUE.test(value);
  }

  /** Returns false if there is no room for another name. */
  #noteRemoved(name: string): boolean {
    if (this.removed.includes(name)) return true;
    if (this.removed.length >= CHANGES_MAX) return false;
    if (this.#addedBytes + name.length > 2 * HEAD_LIMITS.headBytesMax) return false;
    this.#addedBytes += name.length;
    this.removed = [...this.removed, name];
    return true;
  }

  #append(name: string, value: string): void {
    this.#addedBytes += name.length + value.length;
    const field = { name, value, spelling: undefined };
    this.added = this.added.length === 0 ? [field] : [...this.added, field];
  }

  #drop(name: string): void {
    for (const one of this.added)
      if (one.name === name) this.#addedBytes -= name.length + one.value.length;
    this.added = this.added.filter((one) => one.name !== name);
  }

  #invalidate(): false {
    this.isInvalid = true;
    return false;
  }
}

export const isPseudo = ({ name }: Field): boolean => name.startsWith(":");

/** Returns `before`, followed by the values of the fields with this name. */
export function valuesIn(
  fields: readonly Field[],
  name: string,
  before = NO_TEXTS,
): readonly string[] {
  let values = before;
  for (let i = 0; i < fields.length; i++) {
    const field = fields[i] as Field;
    if (field.name === name) values = [...values, field.value];
  }
  return values;
}

const listed = (fields: readonly Field[]): ReceivedFields => ({
  length: fields.length,
  valuesOf: (name) => valuesIn(fields, name),
  list: () => fields,
  writeTo(writer, headers) {
    for (const { name, value } of fields) headers.writeReceived(writer, name, value);
  },
  release() {},
});
const RELEASED = listed(NO_FIELDS);

const CACHED_NAMES_MAX = 256;
const CACHED_NAME_CHARS_MAX = 64;
/** The results of checkName(), because a plug-in writes the same names in each request. */
const writableNames = new Map<string, string>();

/** Returns the folded name, or undefined if no plug-in may write it. */
function checkName(name: string): string | undefined {
  const folded = foldName(name);
  if (!NAME.test(name) || HOP_BY_HOP.has(folded) || IDENTITY.test(folded)) return undefined;
  if (folded === "content-length" && name !== folded) return undefined;
  if (writableNames.size >= CACHED_NAMES_MAX) writableNames.clear();
  if (name.length <= CACHED_NAME_CHARS_MAX) writableNames.set(name, folded);
  return folded;
}

/** The view of a plug-in that has passed the headers on. */
export const readOnly = (headers: HeaderMap): HeaderMap => ({
  get size() {
    return headers.size;
  },
  values: (name) => headers.values(name),
  entries: () => headers.entries(),
  serialize: () => headers.serialize(),
  add: () => false,
  set: () => false,
  remove: () => false,
});

export const receivedField = (spelling: string, value: string): Field => ({
  name: spelling.toLowerCase(),
  value,
  spelling,
});
