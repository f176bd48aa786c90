// A cache of long texts, bounded by their total length.

/** An estimate for the key and the entry itself. */
const ENTRY_CHARS = 256;

/** Beyond `charsMax`, set() evicts the keys that were set least recently. */
export class TextCache<Entry extends { readonly text: string }> {
  readonly #entries = new Map<string, Entry>();
  #freeChars: number;

  constructor(charsMax: number) {
    this.#freeChars = charsMax;
  }

  get(key: string): Entry | undefined {
    return this.#entries.get(key);
  }

  set(key: string, entry: Entry): void {
    this.#delete(key);
    this.#entries.set(key, entry);
    this.#freeChars -= ENTRY_CHARS + entry.text.length;
    while (this.#freeChars < 0) this.#delete(this.#entries.keys().next().value as string);
  }

  #delete(key: string): void {
    const entry = this.#entries.get(key);
    if (entry !== undefined) this.#freeChars += ENTRY_CHARS + entry.text.length;
    this.#entries.delete(key);
  }
}
