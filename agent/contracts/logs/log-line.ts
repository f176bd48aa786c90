// Encodes an access log line of bounded length as UTF-8, into a buffer that is reused
// (docs/design/telemetry.md). A value is copied without an allocation, unless it needs escaping or
// truncation.
import { bytesOf, readText } from "#agent/base/bytes.ts";
import { escapeJsonForTerminal } from "#agent/base/log.ts";
import {
  type AccessRecord,
  type ByteText,
  calledIdentityOf,
  directionOf,
  type FieldValue,
  LINE_BYTES_MAX,
  type LoggedCall,
  ownWorkloadOf,
  truncate,
} from "./logged-call.ts";

const VALUE_CHARS_MAX = 2_048;
const QUOTE = 0x22;
const COMMA = 0x2c;
const POINT = 0x2e;
const ZERO = 0x30;
const OPENING_BRACE = 0x7b;
const CLOSING_BRACE = 0x7d;

/** Appends the text for `source` to `line`. */
export type Render<T = LoggedCall> = (line: LogLine, source: T) => void;

export class LogLine {
  /** The line is bytes[0..length), without a line feed. It is valid until the next render(). */
  bytes = new Uint8Array(1_024);
  length = 0;
  #view = new DataView(this.bytes.buffer);
  #valueCharsMax = VALUE_CHARS_MAX;

  /**
   * Replaces the line. Shortens the longest values until it fits in LINE_BYTES_MAX, so JSON stays
   * valid, and status and identities survive.
   */
  render<T>(render: Render<T>, source: T): this {
    for (this.#valueCharsMax = VALUE_CHARS_MAX; ; this.#valueCharsMax >>= 1) {
      this.length = 0;
      render(this, source);
      if (!this.#needsShortening) return this;
    }
  }

  get #needsShortening(): boolean {
    return this.length > LINE_BYTES_MAX && this.#valueCharsMax > 0;
  }

  toString(): string {
    return readText(this.bytes, 0, this.length);
  }

  literal({ words, length }: Literal): void {
    this.#reserve(length + 3);
    const view = this.#view;
    const at = this.length;
    for (let i = 0; i < words.length; i++) view.setInt32(at + 4 * i, words[i] as number, true);
    this.length = at + length;
  }

  value(value: NonNullable<FieldValue>, escaping: Escaping): void {
    if (typeof value === "number") this.#number(value);
    else if (!this.#needsShortening && !this.#copy(value, escaping.isUnsafe))
      this.#text(escaping.escape(truncate(value.toString(), this.#valueCharsMax)));
  }

  openObject(): void {
    this.#byte(OPENING_BRACE);
  }

  closeObject(): void {
    this.#byte(CLOSING_BRACE);
  }

  /** Begins a member of the open JSON object. `key` comes from jsonKey(). */
  key(key: Literal): void {
    if (this.bytes[this.length - 1] !== OPENING_BRACE) this.#byte(COMMA);
    this.literal(key);
  }

  /** Writes a JSON value. Undefined becomes `null`. */
  json(value: FieldValue): void {
    if (typeof value === "string" || typeof value === "object") {
      this.#byte(QUOTE);
      this.value(value, JSON_STRING);
      this.#byte(QUOTE);
    } else if (value !== undefined && Number.isFinite(value)) this.#number(value);
    else this.literal(NULL);
  }

  /** Returns false, and leaves the line unchanged, if the value needs escaping or truncation. */
  #copy(value: string | ByteText, isUnsafe: Uint8Array): boolean {
    const length = typeof value === "string" ? value.length : value.end - value.start;
    if (length > this.#valueCharsMax) return false;
    const bytes = this.#reserve(length);
    const at = this.length;
    let unsafe = 0;
    if (typeof value === "string") {
      for (let i = 0; i < length; i++) {
        const code = value.charCodeAt(i);
        bytes[at + i] = code;
        unsafe |= (isUnsafe[code & 0xff] as number) | (code >> 8);
      }
    } else {
      const { bytes: from, start } = value;
      for (let i = 0; i < length; i++) {
        const byte = from[start + i] as number;
        bytes[at + i] = byte;
        unsafe |= isUnsafe[byte] as number;
      }
    }
    if (unsafe === 0) this.length = at + length;
    return unsafe === 0;
  }

  /** Writes the same text as String(). Counts are integers, and durations have one decimal. */
  #number(value: number): void {
    const tenths = (value * 10 + 0.5) | 0;
    if (tenths < 0 || tenths / 10 !== value) {
      this.#text(`${value}`);
      return;
    }
    const whole = (tenths / 10) | 0;
    let digits = 1;
    for (let limit = 10; limit <= whole; limit *= 10) digits++;
    writeDigits(this.#reserve(digits), this.length, digits, whole);
    this.length += digits;
    if (tenths === whole * 10) return;
    this.#byte(POINT);
    this.#byte(ZERO + tenths - whole * 10);
  }

  #text(text: string): void {
    const bytes = bytesOf(text);
    this.#reserve(bytes.length).set(bytes, this.length);
    this.length += bytes.length;
  }

  #byte(byte: number): void {
    this.#reserve(1)[this.length++] = byte;
  }

  #reserve(more: number): Uint8Array {
    if (this.length + more > this.bytes.length) this.#grow(more);
    return this.bytes;
  }

  #grow(more: number): void {
    const grown = new Uint8Array(2 * (this.length + more));
    grown.set(this.bytes);
    this.bytes = grown;
    this.#view = new DataView(grown.buffer);
  }
}

/** Writes the last `count` decimal digits of a non-negative 32-bit integer. */
export function writeDigits(bytes: Uint8Array, at: number, count: number, value: number): void {
  for (let i = count - 1, rest = value; i >= 0; i--) {
    const next = (rest / 10) | 0;
    bytes[at + i] = ZERO + rest - next * 10;
    rest = next;
  }
}

/** Constant text of `length` bytes, stored so that it is copied four bytes at a time. */
export interface Literal {
  readonly words: readonly number[];
  readonly length: number;
}

export function compileLiteral(text: string): Literal {
  const bytes = Buffer.from(`${text}\0\0\0`);
  const words = Array.from({ length: bytes.length >> 2 }, (_, i) => bytes.readInt32LE(4 * i));
  return { words, length: bytes.length - 3 };
}

export interface Escaping {
  /** 1 for each byte that `escape` may change. */
  readonly isUnsafe: Uint8Array;
  escape(text: string): string;
}

/** If `replace` changes an ASCII character anywhere, it must also change it when it stands alone. */
export const compileEscaping = (replace: (text: string) => string): Escaping => ({
  escape: replace,
  isUnsafe: new Uint8Array(256).map((_, byte) => {
    const character = String.fromCharCode(byte);
    return byte < 0x80 && replace(character) === character ? 0 : 1;
  }),
});

/** For the text between the quotes. */
export const JSON_STRING = compileEscaping((text) =>
  escapeJsonForTerminal(JSON.stringify(text)).slice(1, -1),
);
const NULL = compileLiteral("null");

export const jsonKey = (name: string): Literal => compileLiteral(`"${JSON_STRING.escape(name)}":`);

/** Bounded, because only our code names the fields of records. */
const fieldKeys = new Map<string, Literal>();

function renderFields(line: LogLine, record: AccessRecord): void {
  for (const name in record) {
    const value = record[name];
    if (value === undefined) continue;
    line.key(fieldKeys.get(name) ?? addFieldKey(name));
    line.json(value);
  }
}

function addFieldKey(name: string): Literal {
  const key = jsonKey(name);
  fieldKeys.set(name, key);
  return key;
}

/** One JSON object. */
export function renderRecord(line: LogLine, record: AccessRecord): void {
  line.openObject();
  renderFields(line, record);
  line.closeObject();
}

/** The default JSON line: the record, and the workload and direction that it belongs to. */
export function renderCall(line: LogLine, call: LoggedCall): void {
  line.openObject();
  renderFields(line, call.record);
  renderFields(line, {
    upstream_peer_identity: calledIdentityOf(call),
    direction: directionOf(call),
    workload: ownWorkloadOf(call),
    service: call.traffic.service.host,
  });
  line.closeObject();
}
