// The serialized header map of proxy-wasm, which the Lua interpreter uses too: a count, the lengths
// of each name and value, then the strings, each with a zero byte. Numbers are 32-bit little-endian.
import { asciiLowerCase, readLatin1 } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { LOWER } from "#agent/protocol/http1/grammar.ts";
import type { Head } from "#agent/protocol/http1/head.ts";
import { type GuestMemory, writeBinaryString } from "./sandbox/guest-memory.ts";

const PAIRS_MAX = 1_024;
const PAIRS_BYTES_MAX = 1024 * 1024;

/** All writers of a thread share it. A larger map gets a buffer that is used only once. */
const SCRATCH = new Uint8Array(16_384);

/** Serializes one map. The result is valid until the thread creates another writer. */
export class PairWriter {
  #bytes = SCRATCH;
  #count = 0;
  #end: number;
  readonly #countMax: number;

  constructor(countMax: number) {
    this.#countMax = countMax;
    this.#end = 4 + 8 * countMax;
    this.#grow();
  }

  /** Takes binary strings. */
  add(name: string, value: string): void {
    const at = this.#reserve(name.length, value.length);
    writeBinaryString(name, this.#bytes, at);
    writeBinaryString(value, this.#bytes, at + name.length + 1);
  }

  /** Copies a head's field, with its name in lower case. */
  addField({ bytes, fields }: Head, index: number): void {
    const nameStart = fields[index * 4] as number;
    const nameLength = (fields[index * 4 + 1] as number) - nameStart;
    const valueStart = fields[index * 4 + 2] as number;
    const valueEnd = fields[index * 4 + 3] as number;
    const at = this.#reserve(nameLength, valueEnd - valueStart);
    const to = this.#bytes;
    for (let i = 0; i < nameLength; i++)
      to[at + i] = LOWER[bytes[nameStart + i] as number] as number;
    copyBytes(bytes, valueStart, valueEnd, to, at + nameLength + 1);
  }

  finish(): Uint8Array {
    const unusedBytes = 8 * (this.#countMax - this.#count);
    writeU32(this.#bytes, 0, this.#count);
    if (unusedBytes > 0) this.#bytes.copyWithin(unusedBytes, 0, 4 + 8 * this.#count);
    return this.#bytes.subarray(unusedBytes, this.#end);
  }

  /** Writes a pair's lengths and zero bytes. Returns the offset of its name. */
  #reserve(nameLength: number, valueLength: number): number {
    const at = this.#end;
    this.#end += nameLength + valueLength + 2;
    this.#grow();
    const bytes = this.#bytes;
    writeU32(bytes, 4 + 8 * this.#count, nameLength);
    writeU32(bytes, 8 + 8 * this.#count, valueLength);
    this.#count++;
    bytes[at + nameLength] = 0;
    bytes[this.#end - 1] = 0;
    return at;
  }

  #grow(): void {
    if (this.#end <= this.#bytes.length) return;
    const larger = new Uint8Array(2 * this.#end);
    larger.set(this.#bytes);
    this.#bytes = larger;
  }
}

function writeU32(bytes: Uint8Array, at: number, value: number): void {
  bytes[at] = value;
  bytes[at + 1] = value >>> 8;
  bytes[at + 2] = value >>> 16;
  bytes[at + 3] = value >>> 24;
}

/** The result is valid as long as that of a PairWriter. */
export function writePairs(pairs: readonly HeaderField[]): Uint8Array {
  const writer = new PairWriter(pairs.length);
  for (const [name, value] of pairs) writer.add(name, value);
  return writer.finish();
}

/** Like writePairs(), but as a binary string, which can be a value of another map. */
export function pairsText(pairs: readonly HeaderField[]): string {
  const bytes = writePairs(pairs);
  return readLatin1(bytes, 0, bytes.length);
}

/** Converts names to lower case. Returns undefined if the map is malformed or too large. */
export function readPairs(
  memory: GuestMemory,
  start: number,
  length: number,
): HeaderField[] | undefined {
  if (memory.view(start, length).length < 4) return length <= 1 ? [] : undefined;
  const count = memory.u32(start);
  let at = start + 4 + count * 8;
  if (count > PAIRS_MAX || length > PAIRS_BYTES_MAX || at > start + length) return undefined;
  const pairs: HeaderField[] = [];
  for (let i = 0; i < count; i++) {
    const nameLength = memory.u32(start + 4 + i * 8);
    const valueLength = memory.u32(start + 8 + i * 8);
    const valueAt = at + nameLength + 1;
    if (valueAt + valueLength >= start + length) return undefined;
    pairs.push([readName(memory, at, nameLength), memory.string(valueAt, valueLength)]);
    at = valueAt + valueLength + 1;
  }
  return pairs;
}

/** Reads a header name, in lower case. */
export function readName(memory: GuestMemory, at: number, length: number): string {
  const name = memory.string(at, length);
  return name.toLowerCase() === name ? name : asciiLowerCase(name);
}
