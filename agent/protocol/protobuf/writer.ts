// Writes protocol buffers back to front. A message's length is then known when its key is written,
// so nothing is moved or measured twice. https://protobuf.dev/programming-guides/encoding/
const VARINT = 0;
const LENGTH = 2;

const encoder = new TextEncoder();
const decoder = new TextDecoder();

export class ProtobufWriter {
  readonly #bytes: Uint8Array;
  readonly #start: number;
  /** The output is bytes[at..). Negative if it did not fit. */
  at: number;

  /** Fills bytes[start..end) from its end. */
  constructor(bytes: Uint8Array, start: number, end: number) {
    this.#bytes = bytes;
    this.#start = start;
    this.at = end;
  }

  byte(value: number): void {
    this.at = this.at > this.#start ? this.at - 1 : -1;
    if (this.at >= 0) this.#bytes[this.at] = value;
  }

  #varint(value: number): void {
    let groups = 1;
    for (let rest = value; rest >= 128; rest = Math.floor(rest / 128)) groups++;
    for (let i = groups - 1; i >= 0; i--)
      this.byte((Math.floor(value / 128 ** i) % 128) + (i === groups - 1 ? 0 : 128));
  }

  /** Writes an integer from 0 to 2^53. 0 is the default and is omitted. */
  number(field: number, value: number): void {
    if (value === 0) return;
    this.#varint(value);
    this.#varint(field * 8 + VARINT);
  }

  /** Writes an int64 of -1. */
  minusOne(field: number): void {
    this.byte(1);
    for (let i = 0; i < 9; i++) this.byte(255);
    this.#varint(field * 8 + VARINT);
  }

  /**
   * Writes a string that has one character per byte, as heads are parsed. Invalid UTF-8 is
   * replaced, because readers would reject the whole message.
   */
  text(field: number, latin1: string): void {
    if (latin1 === "") return;
    const end = this.at;
    if (isAscii(latin1))
      for (let i = latin1.length - 1; i >= 0; i--) this.byte(latin1.charCodeAt(i));
    else {
      const raw = Uint8Array.from(latin1, (character) => character.charCodeAt(0));
      this.#put(encoder.encode(decoder.decode(raw)));
    }
    this.close(field, end);
  }

  /** Writes bytes as a string, replacing invalid UTF-8. */
  utf8(field: number, bytes: Uint8Array): void {
    this.content(field, encoder.encode(decoder.decode(bytes)));
  }

  content(field: number, bytes: Uint8Array): void {
    const end = this.at;
    this.#put(bytes);
    this.close(field, end);
  }

  #put(bytes: Uint8Array): void {
    const at = this.at - bytes.length;
    this.at = at < this.#start ? -1 : at;
    if (this.at >= 0) this.#bytes.set(bytes, at);
  }

  /** Wraps everything written since `end` as one length-delimited field: a message or a string. */
  close(field: number, end: number): void {
    if (this.at < 0) return;
    this.#varint(end - this.at);
    this.#varint(field * 8 + LENGTH);
  }
}

function isAscii(text: string): boolean {
  for (let i = 0; i < text.length; i++) if (text.charCodeAt(i) > 126) return false;
  return true;
}
