// The text that was read last, for what most requests of a thread have in common: a decoded string costs more than a look at its bytes, and is
// one more object for the collector.
import { readLatin1 } from "../../base/bytes.ts";

/** Clients choose how long a text is. */
const CACHED_CHARS_MAX = 256;

export class LastText {
  #text = "";

  /** As readLatin1() has it. */
  read(bytes: Uint8Array, start: number, end: number): string {
    if (isText(bytes, start, end, this.#text)) return this.#text;
    const text = readLatin1(bytes, start, end);
    if (text.length <= CACHED_CHARS_MAX) this.#text = text;
    return text;
  }
}

function isText(bytes: Uint8Array, start: number, end: number, text: string): boolean {
  if (end - start !== text.length) return false;
  // From the end on, where paths and names differ soonest.
  for (let i = text.length - 1; i >= 0; i--)
    if (bytes[start + i] !== text.charCodeAt(i)) return false;
  return true;
}
