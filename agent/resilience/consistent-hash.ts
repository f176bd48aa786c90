// Consistent hashing by highest random weight (rendezvous hashing: Thaler and Ravishankar 1998;
// weights as in Schindelhauer and Schomaker 2005). A key belongs to the endpoint with the highest
// score for it. Removing an endpoint moves only its own keys, and a new one takes only its share.
// Envoy's ring hash and Maglev also move some other keys.
//
// Winners are cached in a table of TABLE_SIZE entries, each computed on first use, so a pick's cost
// is independent of the number of endpoints. The result depends only on the endpoints' ids and
// weights, so all agents and threads agree without coordination.

/**
 * Default number of table entries, unless a rule asks for more. A table takes 64 KiB per cluster,
 * client identity and thread that picks by hash.
 */
export const TABLE_SIZE = 16_384;
const UNKNOWN = -1;
const TWO_32 = 2 ** 32;

export interface Candidate {
  readonly id: string;
  readonly weight: number;
}

export class Rendezvous {
  readonly #candidates: readonly Candidate[];
  /** Two hashes per id, so that one hash collision does not merge two endpoints. */
  readonly #first: Int32Array;
  readonly #second: Int32Array;
  readonly #isWeighted: boolean;
  /** Allocated at the first pick. */
  #table: Int32Array | undefined;
  readonly #count: number;

  /** `tableSize` must be a power of two. */
  constructor(candidates: readonly Candidate[], tableSize = TABLE_SIZE) {
    this.#count = tableSize;
    this.#candidates = candidates;
    this.#first = Int32Array.from(candidates, ({ id }) => keyHash(id));
    this.#second = Int32Array.from(candidates, ({ id }) => keyHash(`${id} `));
    this.#isWeighted = candidates.some(({ weight }) => weight !== candidates[0]?.weight);
  }

  /** Clears the cache. Call it when the set of available endpoints changes. */
  invalidate(): void {
    this.#table?.fill(UNKNOWN);
  }

  /**
   * Picks one of the candidate positions from[0..count). They must stay the same until
   * invalidate().
   */
  pick(hash: number, from: Int32Array, count: number): number {
    this.#table ??= new Int32Array(this.#count).fill(UNKNOWN);
    const index = hash & (this.#count - 1);
    const known = this.#table[index] as number;
    if (known !== UNKNOWN) return known;
    const found = this.pickOnce(hash, from, count);
    this.#table[index] = found;
    return found;
  }

  /** Like pick(), but uncached, for a one-off set of candidates. The cost grows with `count`. */
  pickOnce(hash: number, from: Int32Array, count: number): number {
    const index = hash & (this.#count - 1);
    let best = from[0] as number;
    let bestScore = Number.NEGATIVE_INFINITY;
    for (let i = 0; i < count; i++) {
      const at = from[i] as number;
      const score = this.#score(index, at);
      if (score <= bestScore) continue;
      best = at;
      bestScore = score;
    }
    return best;
  }

  #score(index: number, at: number): number {
    const mixed = mix(mix(index ^ (this.#first[at] as number)) ^ (this.#second[at] as number));
    if (!this.#isWeighted) return mixed >>> 0;
    const { weight } = this.#candidates[at] as Candidate;
    return weight / -Math.log(((mixed >>> 0) + 0.5) / TWO_32);
  }
}

/**
 * A 32-bit hash that is the same on every host. It is not secret: a client that controls the key
 * can choose its endpoint.
 */
export function keyHash(text: string): number {
  let hash = 0x811c9dc5;
  for (let i = 0; i < text.length; i++) hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193);
  return mix(hash);
}

/** MurmurHash3's finalizer: every bit of the result depends on every bit of `value`. */
function mix(value: number): number {
  let mixed = Math.imul(value ^ (value >>> 16), 0x85ebca6b);
  mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
  return mixed ^ (mixed >>> 16);
}
