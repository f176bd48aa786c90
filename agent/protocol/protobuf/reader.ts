// Reads the fields of one protocol buffer message, one after the other. Strict: a length beyond the message's end, a group, or a number that
// does not end refuses all of it. Unknown fields are the caller's to leave out. https://protobuf.dev/programming-guides/encoding/
const VARINT = 0;
const FIXED64 = 1;
const LENGTH = 2;
const FIXED32 = 5;
const VARINT_BYTES_MAX = 10;

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export class ProtobufReader {
  readonly #bytes: Uint8Array;
  #at: number;
  readonly #end: number;
  /** The bytes are no such message. Nothing that was read counts. */
  isBroken = false;
  /** Of the field at hand. */
  field = 0;
  /** Its value if that is a whole number. What is beyond 2^53, negative numbers among them, is 2^53 - 1: nobody may take it for 0. */
  number = 0;
  #start = 0;
  #stop = -1;

  constructor(bytes: Uint8Array, start = 0, end = bytes.length) {
    this.#bytes = bytes;
    this.#at = start;
    this.#end = end;
  }

  /** False: there is no further field, or the message is broken. */
  next(): boolean {
    if (this.isBroken || this.#at === this.#end) return false;
    const key = this.#varint();
    this.field = Math.floor(key / 8);
    this.number = 0;
    this.#stop = -1;
    const type = key % 8;
    if (type === VARINT) this.number = this.#varint();
    else if (type === LENGTH) this.#take(this.#varint());
    else if (type === FIXED64) this.#take(8);
    else if (type === FIXED32) this.#take(4);
    else this.isBroken = true;
    if (type !== LENGTH) this.#stop = -1;
    if (this.field === 0) this.isBroken = true;
    return !this.isBroken;
  }

  #take(length: number): void {
    this.#start = this.#at;
    this.#stop = this.#at + length;
    this.#at = this.#stop;
    if (this.#stop > this.#end) this.isBroken = true;
  }

  #varint(): number {
    let value = 0;
    for (let i = 0; i < VARINT_BYTES_MAX && this.#at < this.#end; i++) {
      const byte = this.#bytes[this.#at++] as number;
      value += (byte % 128) * 128 ** i;
      if (byte < 128) return Math.min(value, Number.MAX_SAFE_INTEGER);
    }
    this.isBroken = true;
    return 0;
  }

  /** The field at hand as a message. One of another type is broken. */
  message(): ProtobufReader {
    const inner = new ProtobufReader(this.#bytes, this.#start, Math.max(this.#start, this.#stop));
    if (this.#stop < 0) this.isBroken = true;
    return inner;
  }

  /** Takes over what `inner` found out. */
  join(inner: ProtobufReader): void {
    if (inner.isBroken) this.isBroken = true;
  }

  content(): Uint8Array {
    if (this.#stop < 0) this.isBroken = true;
    return this.#bytes.subarray(this.#start, Math.max(this.#start, this.#stop));
  }

  /** The 8 bytes of the field at hand, which must be a fixed64 or a double. */
  fixed64(): Uint8Array {
    return this.#bytes.subarray(this.#at - 8, this.#at);
  }

  text(): string {
    try {
      return decoder.decode(this.content());
    } catch {
      this.isBroken = true; // no UTF-8
      return "";
    }
  }
}
