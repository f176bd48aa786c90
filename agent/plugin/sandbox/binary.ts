// Reads and writes the WebAssembly binary format (Core Specification 2.0, chapter 5).

/** A valid module that the sandbox cannot bound. The message is for the operator. */
export class UnsupportedModule extends Error {}

export const unsupported = (feature: string): UnsupportedModule =>
  new UnsupportedModule(
    `the module uses ${feature}, which plug-ins cannot use; rebuild it without`,
  );

export const I32 = 0x7f;
export const FUNCREF = 0x70;
const EXTERNREF = 0x6f;
const V128 = 0x7b;

/** Assumes that the engine has validated the bytes. */
export class Reader {
  readonly bytes: Uint8Array;
  at = 0;

  constructor(bytes: Uint8Array) {
    this.bytes = bytes;
  }

  get isAtEnd(): boolean {
    return this.at >= this.bytes.length;
  }

  byte(): number {
    const byte = this.bytes[this.at++];
    if (byte === undefined) throw unsupported("an unknown encoding");
    return byte;
  }

  /** Reads an unsigned LEB128 number. Also skips a signed one. */
  number(): number {
    let value = 0;
    for (let scale = 1; ; scale *= 128) {
      const byte = this.byte();
      value += (byte & 0x7f) * scale;
      if (byte < 0x80) return value;
    }
  }

  /** Reads bytes that follow their length. */
  sized(): Uint8Array {
    const length = this.number();
    this.at += length;
    return this.bytes.subarray(this.at - length, this.at);
  }

  rest(): Uint8Array {
    return this.bytes.subarray(this.at);
  }

  valueType(): number {
    const type = this.byte();
    if ((type >= V128 && type <= I32) || type === FUNCREF || type === EXTERNREF) return type;
    throw unsupported("typed references");
  }

  valueTypes(): void {
    for (let count = this.number(); count > 0; count--) this.valueType();
  }
}

const LENGTH_BYTES = 5;

export class Writer {
  #bytes: Uint8Array<ArrayBuffer>;
  #length = 0;

  constructor(capacity: number) {
    this.#bytes = new Uint8Array(capacity);
  }

  write(bytes: ArrayLike<number>): void {
    const end = this.#length + bytes.length;
    if (end > this.#bytes.length)
      this.#bytes = new Uint8Array(this.#bytes.buffer.transfer(end * 2));
    this.#bytes.set(bytes, this.#length);
    this.#length = end;
  }

  /** Reserves room for a length. Pass the result to endSized(). */
  beginSized(): number {
    this.write([0, 0, 0, 0, 0]);
    return this.#length;
  }

  endSized(start: number): void {
    const length = this.#length - start;
    for (let i = 0; i < LENGTH_BYTES; i++)
      this.#bytes[start - LENGTH_BYTES + i] =
        ((length >>> (7 * i)) & 0x7f) | (i < LENGTH_BYTES - 1 ? 0x80 : 0);
  }

  finish(): Uint8Array<ArrayBuffer> {
    return this.#bytes.subarray(0, this.#length);
  }
}

/** Encodes a natural number so that it is valid as both signed and unsigned LEB128. */
export const leb = (value: number): number[] =>
  value < 0x40 ? [value] : [(value & 0x7f) | 0x80, ...leb(value >>> 7)];

export const sized = (bytes: readonly number[]): number[] => [...leb(bytes.length), ...bytes];

export const encodeName = (ascii: string): number[] =>
  sized(Array.from(ascii, (letter) => letter.charCodeAt(0)));

export const PREAMBLE = [0, 0x61, 0x73, 0x6d, 1, 0, 0, 0];

/** Section ids, in the order of a module's sections. */
export const SECTION = {
  type: 1,
  import: 2,
  function: 3,
  table: 4,
  memory: 5,
  global: 6,
  export: 7,
  start: 8,
  element: 9,
  dataCount: 12,
  code: 10,
  data: 11,
} as const;

export const KIND = { function: 0, table: 1, memory: 2 } as const;
export const FUNCTION_TYPE = 0x60;
export const I32_TO_I32 = [FUNCTION_TYPE, 1, I32, 1, I32];
