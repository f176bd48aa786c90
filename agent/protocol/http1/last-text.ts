// A one-entry cache of a decoded string, for values that most requests of a thread share. Comparing
// bytes is cheaper than decoding them, and creates no garbage.
import { readText } from "#agent/base/bytes.ts";

/** Longer strings are not cached, because clients control the length. */
const CACHED_CHARS_MAX = 256;

export class LastText {
  #text = "";

  /** Returns the same result as readText(). */
  read(bytes: Uint8Array, start: number, end: number): string {
    if (isText(bytes, start, end, this.#text)) return this.#text;
    const text = readText(bytes, start, end);
    // isText() compares characters with bytes, so each character must stand for one byte.
    if (text.length <= CACHED_CHARS_MAX && text.length === end - start) this.#text = text;
    return text;
  }
}

function isText(bytes: Uint8Array, start: number, end: number, text: string): boolean {
  if (end - start !== text.length) return false;
  // Compare from the end, where paths and names differ soonest.
  for (let i = text.length - 1; i >= 0; i--)
    if (bytes[start + i] !== text.charCodeAt(i)) return false;
  return true;
}
