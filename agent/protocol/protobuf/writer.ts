// Writes protocol buffers front to back, into a buffer that grows and is reused.
// https://protobuf.dev/programming-guides/encoding/
import { readText } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";

const VARINT = 0;
const FIXED64 = 1;
export const LENGTH = 2;
/** Maximum size of a key plus a varint or a length. */
const FIELD_BYTES_MAX = 12;
const TWO_32 = 0x1_0000_0000;

const encoder = new TextEncoder();

/**
 * Supports field numbers up to 15. All strings are written as valid UTF-8, because a receiver may
 * reject a whole message for one invalid string.
 */
export class ProtobufWriter {
  /** The message is bytes[0..length). Set `length` to 0 to start another. */
  bytes = new Uint8Array(1024);
  length = 0;
  #view = new DataView(this.bytes.buffer);

  /** Valid until the next write. */
  get written(): Uint8Array {
    return this.bytes.subarray(0, this.length);
  }

  /** Makes room for `more` bytes after `length`, and returns the buffer. */
  protected reserve(more: number): Uint8Array {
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
    this.reserve(FIELD_BYTES_MAX)[this.length] = field * 8 + LENGTH;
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
    this.reserve(more).copyWithin(start + more, start, this.length);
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
    this.reserve(FIELD_BYTES_MAX)[this.length] = field * 8 + VARINT;
    this.length = this.#varint(this.length + 1, value);
  }

  /** Writes an int64 of -1, which is a varint of ten bytes. */
  minusOne(field: number): void {
    const bytes = this.reserve(FIELD_BYTES_MAX);
    bytes[this.length] = field * 8 + VARINT;
    bytes.fill(255, this.length + 1, this.length + 10);
    bytes[this.length + 10] = 1;
    this.length += 11;
  }

  /** Reserves 8 bytes and returns their offset. Field 0 means an element of a packed list. */
  #fixed(field: number): number {
    const bytes = this.reserve(FIELD_BYTES_MAX);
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

  text(field: number, text: string): void {
    const start = this.open(field);
    const bytes = this.reserve(3 * text.length);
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

  /** Like text(), for from[start..end). ASCII is not decoded. */
  textFrom(field: number, from: Uint8Array, start: number, end: number): void {
    let bits = 0;
    for (let at = start; at < end; at++) bits |= from[at] as number;
    if (bits < 128) this.message(field, from, end - start, start);
    else this.text(field, readText(from, start, end));
  }

  /** Appends fields that are already encoded. */
  append(fields: Uint8Array): void {
    this.reserve(fields.length).set(fields, this.length);
    this.length += fields.length;
  }

  /** Writes `size` bytes from `start` as a `bytes` field, or as an encoded nested message. */
  message(field: number, fields: Uint8Array, size = fields.length, start = 0): void {
    this.length = this.#varint(this.open(field) - 1, size);
    copyBytes(fields, start, start + size, this.reserve(size), this.length);
    this.length += size;
  }
}
