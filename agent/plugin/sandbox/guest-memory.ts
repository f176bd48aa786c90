// The host's access to a module's linear memory. Each access checks its bounds and spends fuel.
// Pointers and lengths arrive as signed 32-bit numbers, or as any value if an import has a wrong type.
import { NO_BYTES, readLatin1 } from "#agent/base/bytes.ts";
import type { CpuMeter } from "./cpu-meter.ts";
import { Trap } from "./trap.ts";

const ACCESS_FUEL = 50;
/** Bounds the time of one host call, which cannot be interrupted. */
const ACCESS_BYTES_MAX = 16 * 1024 * 1024;
const STRING_BYTES_MAX = 1024 * 1024;
const CACHED_BYTES_MAX = 64;
const CACHE_SLOTS = 61;

export class GuestMemory {
  readonly #meter: CpuMeter;
  readonly #stringBytesMax: number;
  /** Recent short strings, by address. Most are header names, which repeat in every request. */
  readonly #strings: string[] = new Array(CACHE_SLOTS).fill("");
  #bytes = NO_BYTES;
  #numbers = new DataView(NO_BYTES.buffer);

  /** A string may be as long as a body of `bodyBytesMax`. */
  constructor(meter: CpuMeter, bodyBytesMax = 0) {
    this.#stringBytesMax = Math.max(STRING_BYTES_MAX, bodyBytesMax);
    this.#meter = meter;
  }

  /** Call it whenever the memory has grown. */
  attach(buffer: ArrayBufferLike): void {
    this.#bytes = new Uint8Array(buffer);
    this.#numbers = new DataView(buffer);
  }

  /** Valid until the module runs again. */
  view(at: number, length: number): Uint8Array {
    this.#check(at, length, ACCESS_BYTES_MAX);
    return this.#bytes.subarray(at, at + length);
  }

  /** Reads a binary string. */
  string(at: number, length: number): string {
    this.#check(at, length, this.#stringBytesMax);
    const bytes = this.#bytes;
    if (length > CACHED_BYTES_MAX) return readLatin1(bytes, at, at + length);
    const slot = (at + length) % CACHE_SLOTS;
    const cached = this.#strings[slot] as string;
    if (cached.length === length) {
      let same = 0;
      while (same < length && cached.charCodeAt(same) === bytes[at + same]) same++;
      if (same === length) return cached;
    }
    const text = readLatin1(bytes, at, at + length);
    this.#strings[slot] = text;
    return text;
  }

  write(at: number, data: string | Uint8Array): void {
    this.#check(at, data.length, ACCESS_BYTES_MAX);
    if (typeof data === "string") writeBinaryString(data, this.#bytes, at);
    else this.#bytes.set(data, at);
  }

  u32(at: number): number {
    this.#check(at, 4, 4);
    return this.#numbers.getUint32(at, true);
  }

  setU32(at: number, value: number): void {
    this.#check(at, 4, 4);
    this.#numbers.setUint32(at, value, true);
  }

  setU64(at: number, value: bigint): void {
    this.#check(at, 8, 8);
    this.#numbers.setBigUint64(at, value, true);
  }

  #check(at: number, length: number, lengthMax: number): void {
    if (at >>> 0 !== at || length >>> 0 !== length || at + length > this.#bytes.length)
      throw new Trap("trap", "a host call received a pointer outside the module's memory");
    if (length > lengthMax)
      throw new Trap("memory_limit", `an argument of a host call exceeds ${lengthMax} bytes`);
    this.#meter.spend(ACCESS_FUEL + length);
  }
}

export function fromBinaryString(text: string): Uint8Array {
  const bytes = new Uint8Array(text.length);
  writeBinaryString(text, bytes, 0);
  return bytes;
}

/** Up to this length a loop is cheaper than a call into the runtime. */
const LOOP_BYTES_MAX = 128;
const encoder = new TextEncoder();

/** `bytes` must have room for the text. */
export function writeBinaryString(text: string, bytes: Uint8Array, at: number): void {
  const { length } = text;
  // Only ASCII text fits as UTF-8. Under Deno, Buffer's Latin-1 encoder is slower than the loop.
  if (
    length > LOOP_BYTES_MAX &&
    encoder.encodeInto(text, bytes.subarray(at, at + length)).read === length
  )
    return;
  for (let i = 0; i < length; i++) bytes[at + i] = text.charCodeAt(i);
}
