// Writes OTLP messages as protocol buffers, front to back, into a buffer that grows and is reused.
// https://protobuf.dev/programming-guides/encoding/ and https://github.com/open-telemetry/opentelemetry-proto
import { copyBytes } from "../../base/copy-bytes.ts";

const VARINT = 0;
const FIXED64 = 1;
const LENGTH = 2;
/** Maximum size of a key plus a varint or a length. */
const FIELD_BYTES_MAX = 12;
const TWO_32 = 0x1_0000_0000;

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/**
 * Supports field numbers up to 15. All strings are written as valid UTF-8, because a receiver may
 * reject a whole batch for one invalid string.
 */
export class OtlpWriter {
  /** The message is bytes[0..length). Set `length` to 0 to start another. */
  bytes = new Uint8Array(1024);
  length = 0;
  #view = new DataView(this.bytes.buffer);

  /** Valid until the next write. */
  get written(): Uint8Array {
    return this.bytes.subarray(0, this.length);
  }

  #reserve(more: number): Uint8Array {
    return this.length + more <= this.bytes.length ? this.bytes : this.#grow(more);
  }

  #grow(more: number): Uint8Array {
    const grown = new Uint8Array(Math.max(this.length + more, 2 * this.bytes.length));
    grown.set(this.written);
    this.bytes = grown;
    this.#view = new DataView(grown.buffer);
    return grown;
  }

  /** Begins a nested message or a packed list. Pass the result to close(). */
  open(field: number): number {
    this.#reserve(FIELD_BYTES_MAX)[this.length] = field * 8 + LENGTH;
    this.length += 2;
    return this.length;
  }

  /**
   * `following` is the number of bytes at the end of the message that are sent separately after
   * this writer's, which saves copying them.
   */
  close(start: number, following = 0): void {
    const size = this.length - start + following;
    if (size < 128) {
      this.bytes[start - 1] = size;
      return;
    }
    const more = Math.floor((31 - Math.clz32(size)) / 7);
    this.#reserve(more).copyWithin(start + more, start, this.length);
    this.length += more;
    this.#varint(start - 1, size);
  }

  #varint(from: number, value: number): number {
    const { bytes } = this;
    let at = from;
    let rest = value;
    for (; rest >= 128; rest = Math.floor(rest / 128)) bytes[at++] = (rest & 127) | 128;
    bytes[at] = rest;
    return at + 1;
  }

  /** Writes an integer from 0 to 2^53, an enum or a boolean. */
  number(field: number, value: number): void {
    this.#reserve(FIELD_BYTES_MAX)[this.length] = field * 8 + VARINT;
    this.length = this.#varint(this.length + 1, value);
  }

  /** Reserves 8 bytes and returns their offset. Field 0 means an element of a packed list. */
  #fixed(field: number): number {
    const bytes = this.#reserve(FIELD_BYTES_MAX);
    if (field > 0) bytes[this.length++] = field * 8 + FIXED64;
    this.length += 8;
    return this.length - 8;
  }

  /** Field 0 means an element of a packed list. */
  double(field: number, value: number): void {
    const at = this.#fixed(field);
    this.#view.setFloat64(at, value, true);
  }

  /**
   * Writes `value` times `factor`, which are integers up to 2^53 and 2^20. Field 0 means an element
   * of a packed list.
   */
  fixed64(field: number, value: number, factor = 1): void {
    const at = this.#fixed(field);
    const high = Math.floor(value / TWO_32);
    const low = (value - high * TWO_32) * factor;
    this.#view.setUint32(at, low >>> 0, true);
    this.#view.setUint32(at + 4, high * factor + Math.floor(low / TWO_32), true);
  }

  /** Milliseconds since the epoch, written as nanoseconds with a precision of 1 µs. */
  time(field: number, wallMs: number): void {
    this.fixed64(field, Math.round(wallMs * 1000), 1000);
  }

  /** Writes an id, given as lower-case hexadecimal digits. */
  id(field: number, digits: Uint8Array): void {
    const start = this.open(field);
    const bytes = this.#reserve(digits.length);
    let at = start;
    for (let i = 0; i < digits.length; i += 2)
      bytes[at++] = nibbleOf(digits[i] as number) * 16 + nibbleOf(digits[i + 1] as number);
    this.length = at;
    this.close(start);
  }

  text(field: number, text: string): void {
    const start = this.open(field);
    const bytes = this.#reserve(3 * text.length);
    let bits = 0;
    for (let i = 0; i < text.length; i++) {
      const code = text.charCodeAt(i);
      bytes[start + i] = code;
      bits |= code;
    }
    const size = bits < 128 ? text.length : encoder.encodeInto(text, bytes.subarray(start)).written;
    this.length = start + size;
    this.close(start);
  }

  /** Appends fields that are already encoded. */
  append(fields: Uint8Array): void {
    this.#reserve(fields.length).set(fields, this.length);
    this.length += fields.length;
  }

  /** Writes a nested message that is already encoded in fields[0..size). */
  message(field: number, fields: Uint8Array, size = fields.length): void {
    this.length = this.#varint(this.open(field) - 1, size);
    copyBytes(fields, 0, size, this.#reserve(size), this.length);
    this.length += size;
  }

  /** Writes a KeyValue. A number must be a non-negative integer. */
  attribute(field: number, key: string, value: string | number): void {
    const pair = this.open(field);
    this.text(1, key);
    const any = this.open(2);
    if (typeof value === "string") this.text(1, value);
    else this.number(3, value);
    this.close(any);
    this.close(pair);
  }

  /**
   * Writes a KeyValue with an ASCII key and an untrusted value in from[start..end). Invalid UTF-8
   * is replaced.
   */
  rawAttribute(field: number, key: string, from: Uint8Array, start: number, end: number): void {
    if (!this.#shortAttribute(field, key, from, start, end))
      this.attribute(field, key, decoder.decode(from.subarray(start, end)));
  }

  /**
   * Single-pass fast path. Returns false if the value is not ASCII or a length needs a second byte.
   */
  #shortAttribute(
    field: number,
    key: string,
    from: Uint8Array,
    start: number,
    end: number,
  ): boolean {
    const size = key.length + end - start + 6;
    if (size >= 128) return false;
    const bytes = this.#reserve(size + 2);
    let at = this.length;
    bytes[at++] = field * 8 + LENGTH;
    bytes[at++] = size;
    bytes[at++] = 1 * 8 + LENGTH;
    bytes[at++] = key.length;
    for (let i = 0; i < key.length; i++) bytes[at++] = key.charCodeAt(i);
    bytes[at++] = 2 * 8 + LENGTH;
    bytes[at++] = end - start + 2;
    bytes[at++] = 1 * 8 + LENGTH;
    bytes[at++] = end - start;
    let bits = 0;
    for (let i = start; i < end; i++) {
      const byte = from[i] as number;
      bytes[at++] = byte;
      bits |= byte;
    }
    if (bits < 128) this.length = at;
    return bits < 128;
  }
}

const nibbleOf = (digit: number): number => (digit & 15) + 9 * (digit >> 6);
