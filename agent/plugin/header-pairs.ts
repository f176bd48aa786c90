// The serialized header map of proxy-wasm, which the Lua interpreter uses too: a count, the lengths
// of each name and value, then the strings, each with a zero byte. Numbers are 32-bit little-endian.
import { asciiLowerCase } from "#agent/base/bytes.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import type { GuestMemory } from "./sandbox/guest-memory.ts";

const PAIRS_MAX = 1_024;
const PAIRS_BYTES_MAX = 1024 * 1024;

const u32 = (value: number): string =>
  String.fromCharCode(value & 0xff, (value >> 8) & 0xff, (value >> 16) & 0xff, value >>> 24);

/** Returns a binary string. */
export function writePairs(pairs: readonly HeaderField[]): string {
  let lengths = u32(pairs.length);
  let strings = "";
  for (const [name, value] of pairs) {
    lengths += u32(name.length) + u32(value.length);
    strings += `${name}\0${value}\0`;
  }
  return lengths + strings;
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
