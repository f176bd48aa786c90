// Consistent hashing by highest random weight (rendezvous hashing: Thaler and Ravishankar 1998;
// weights as in Schindelhauer and Schomaker 2005). A key belongs to the endpoint with the highest
// score for it. Removing an endpoint moves only its own keys, and a new one takes only its share.
// Envoy's ring hash and Maglev also move some other keys.
//
// A key maps to one entry of a table, and the winner is computed for that entry. The result depends
// only on the endpoints' ids and weights, so all agents and threads agree without coordination.
//
// No table is stored. All tables of a thread share one cache of fixed size, so the number of
// clusters, subsets and clients does not affect memory (ADR 102). A miss costs one score for each
// endpoint, and gives the same result.

/** Default number of table entries, unless a rule asks for more. */
export const TABLE_SIZE = 16_384;
/** At 12 bytes each, 3 MiB per thread that picks by hash. */
const CACHE_ENTRIES = 2 ** 18;
const TWO_32 = 2 ** 32;

export interface Candidate {
  readonly id: string;
  readonly weight: number;
}

/** A direct-mapped cache. A key is a table's offset plus the index of its entry, and 0 is no key. */
let cache: { readonly keys: Float64Array; readonly winners: Int32Array } | undefined;
/** Offsets are never reused. The smallest table gets 2 ** 39 of them, and the largest 2 ** 33. */
let nextOffset = 1;

export class Rendezvous {
  readonly #candidates: readonly Candidate[];
  /** Two hashes per id, so that one hash collision does not merge two endpoints. */
  readonly #first: Int32Array;
  readonly #second: Int32Array;
  readonly #isWeighted: boolean;
  /** The cache key of the first entry. 0 until the next pick. */
  #offset = 0;
  readonly #count: number;

  /** `tableSize` must be a power of two. */
  constructor(candidates: readonly Candidate[], tableSize = TABLE_SIZE) {
    this.#count = tableSize;
    this.#candidates = candidates;
    this.#first = Int32Array.from(candidates, ({ id }) => keyHash(id));
    this.#second = Int32Array.from(candidates, ({ id }) => keyHash(`${id} `));
    this.#isWeighted = candidates.some(({ weight }) => weight !== candidates[0]?.weight);
  }

  /** Forgets cached winners. Call it when the set of available endpoints changes. */
  invalidate(): void {
    this.#offset = 0;
  }

  /**
   * Picks one of the candidate positions from[0..count). They must stay the same until
   * invalidate().
   */
  pick(hash: number, from: Int32Array, count: number): number {
    cache ??= { keys: new Float64Array(CACHE_ENTRIES), winners: new Int32Array(CACHE_ENTRIES) };
    if (this.#offset === 0) {
      this.#offset = nextOffset;
      nextOffset += this.#count;
    }
    const key = this.#offset + (hash & (this.#count - 1));
    const slot = key & (CACHE_ENTRIES - 1);
    if (cache.keys[slot] === key) return cache.winners[slot] as number;
    const found = this.pickOnce(hash, from, count);
    cache.keys[slot] = key;
    cache.winners[slot] = found;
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
