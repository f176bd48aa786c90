// LZ77 compression with a preset dictionary (as in RFC 1950 2.2), for thousands of small, similar
// texts that are read one at a time. A data thread can unpack without loading zlib. The bytes come
// only from pack(), so unpack() trusts them.
// Format: the text's length, then (count, literal bytes, match length, distance) repeatedly.
// Numbers are LEB128.

const MATCH_MIN = 5;
const HASH_BITS = 12;
/** Maximum number of earlier positions with the same four bytes to compare. */
const CANDIDATES_MAX = 24;

export class TextPacker {
  readonly #start: number;
  /** The last position of each hash, for the dictionary alone. */
  readonly #preset = new Int32Array(1 << HASH_BITS).fill(-1);
  readonly #last = new Int32Array(1 << HASH_BITS);
  /** The dictionary, then the text. */
  #window: Uint8Array;
  /** For each position, the previous one with the same hash. */
  #previous: Int32Array;

  constructor(dictionary: Uint8Array) {
    this.#start = dictionary.length;
    this.#window = Uint8Array.from(dictionary);
    this.#previous = new Int32Array(dictionary.length);
    this.#indexRange(this.#preset, 0, dictionary.length - 3);
  }

  pack(text: string): Uint8Array {
    const end = this.#load(text);
    const window = this.#window;
    const out: number[] = [];
    writeNumber(out, end - this.#start);
    let literals = this.#start;
    for (let at = this.#start; at <= end; ) {
      const from = at + MATCH_MIN <= end ? this.#bestMatch(at, end) : -1;
      const length = from < 0 ? 0 : matchLength(window, from, at, end);
      if (length > 0 || at === end) {
        writeNumber(out, at - literals);
        for (let i = literals; i < at; i++) out.push(window[i] as number);
        writeNumber(out, length);
        writeNumber(out, length > 0 ? at - from : 0);
        literals = at + length;
      }
      const next = at + Math.max(1, length);
      this.#indexRange(this.#last, at, Math.min(next, end - 3));
      at = next;
    }
    return Uint8Array.from(out);
  }

  /** Returns where the text ends in the window. */
  #load(text: string): number {
    const bytesMax = this.#start + 3 * text.length;
    if (bytesMax > this.#window.length) {
      const [window, previous] = [new Uint8Array(2 * bytesMax), new Int32Array(2 * bytesMax)];
      window.set(this.#window);
      previous.set(this.#previous);
      [this.#window, this.#previous] = [window, previous];
    }
    this.#last.set(this.#preset);
    const { written } = new TextEncoder().encodeInto(text, this.#window.subarray(this.#start));
    return this.#start + written;
  }

  #indexRange(last: Int32Array, from: number, to: number): void {
    const [window, previous] = [this.#window, this.#previous];
    for (let at = from; at < to; at++) {
      const hash = hashAt(window, at);
      previous[at] = last[hash] as number;
      last[hash] = at;
    }
  }

  /** Returns the position of the longest earlier match, or -1 if none is long enough. */
  #bestMatch(at: number, end: number): number {
    const window = this.#window;
    let best = -1;
    let longest = MATCH_MIN - 1;
    let from = this.#last[hashAt(window, at)] as number;
    for (let tried = 0; from >= 0 && tried < CANDIDATES_MAX; tried++) {
      const mayWin = window[from + longest] === window[at + longest];
      const length = mayWin ? matchLength(window, from, at, end) : 0;
      if (length > longest) {
        best = from;
        longest = length;
      }
      from = this.#previous[from] as number;
    }
    return best;
  }
}

/** `dictionary` must be the one that was used for packing. */
export function unpack(dictionary: Uint8Array, packed: Uint8Array): string {
  let read = 0;
  const readNumber = (): number => {
    let number = 0;
    for (let shift = 0; ; shift += 7) {
      const byte = packed[read++] ?? 0;
      number |= (byte & 127) << shift;
      if (byte < 128) return number;
    }
  };
  const bytes = readNumber();
  const text = bytes <= SCRATCH_BYTES ? scratch() : new Uint8Array(bytes);
  for (let at = 0; read < packed.length; ) {
    for (let left = readNumber(); left > 0; left--) text[at++] = packed[read++] as number;
    const end = at + readNumber();
    const distance = readNumber();
    // A match may begin in the dictionary, and may overlap its own output.
    for (; at < end && at < distance; at++)
      text[at] = dictionary[dictionary.length + at - distance] as number;
    for (; at < end; at++) text[at] = text[at - distance] as number;
  }
  return new TextDecoder().decode(text.subarray(0, bytes));
}

/**
 * A reused buffer. One buffer per text would be most of the garbage when all texts are unpacked.
 */
const SCRATCH_BYTES = 32_768;
let scratchBuffer: Uint8Array | undefined;
function scratch(): Uint8Array {
  scratchBuffer ??= new Uint8Array(SCRATCH_BYTES);
  return scratchBuffer;
}

function hashAt(bytes: Uint8Array, at: number): number {
  const word =
    (bytes[at] as number) |
    ((bytes[at + 1] as number) << 8) |
    ((bytes[at + 2] as number) << 16) |
    ((bytes[at + 3] as number) << 24);
  return Math.imul(word, 0x9e37_79b1) >>> (32 - HASH_BITS);
}

function matchLength(bytes: Uint8Array, from: number, at: number, end: number): number {
  let length = 0;
  while (at + length < end && bytes[from + length] === bytes[at + length]) length++;
  return length;
}

function writeNumber(out: number[], number: number): void {
  let rest = number;
  for (; rest >= 128; rest >>>= 7) out.push((rest & 127) | 128);
  out.push(rest);
}
