// Computes and applies the delta between the unit lists of two versions, and stores long manifests
// compactly.
import type { Manifest, SignedManifest } from "#agent/api/session/session.ts";

/** A range copied from the older list, or a new hash. */
export type ListPiece = readonly [from: number, count: number] | string;

export interface ListChange {
  /** The newer list, expressed in terms of the older one. */
  readonly pieces: readonly ListPiece[];
  readonly added: readonly string[];
  readonly removed: readonly string[];
}

export function changeBetween(before: readonly string[], after: readonly string[]): ListChange {
  const most = Math.min(before.length, after.length);
  let [first, last] = [0, 0];
  while (first < most && before[first] === after[first]) first++;
  while (first + last < most && before[before.length - 1 - last] === after[after.length - 1 - last])
    last++;
  const left = new Map<string, number>();
  for (let at = first; at < before.length - last; at++) left.set(before[at] as string, at);
  const pieces: ([number, number] | string)[] = [[0, first]];
  for (const hash of after.slice(first, after.length - last)) {
    const at = left.get(hash);
    left.delete(hash);
    const run = pieces.at(-1);
    if (typeof run === "object" && run[0] + run[1] === at) run[1]++;
    else pieces.push(at === undefined ? hash : [at, 1]);
  }
  pieces.push([before.length - last, last]);
  const added = pieces.filter((piece) => typeof piece === "string");
  return { pieces, added, removed: [...left.keys()] };
}

export const listOf = (before: readonly string[], pieces: readonly ListPiece[]): string[] =>
  ([] as string[]).concat(
    ...pieces.map((piece) =>
      typeof piece === "string" ? piece : before.slice(piece[0], piece[0] + piece[1]),
    ),
  );

/**
 * A stored version is not verified again, so it needs only the payload. That is computed on demand,
 * because CompactManifest does not read a long one.
 */
export const unsigned = (manifest: Manifest): SignedManifest => ({
  get payload() {
    return JSON.stringify(manifest);
  },
  signature: "",
  certificates: [],
});

/** Longer lists are stored as bytes, which take half the memory of hex text. */
const TEXT_UNITS_MAX = 1_000;
const HASH_BYTES = 32;

/**
 * Stores a manifest compactly. The parsed form has one string per unit, so it is cached only until
 * the next garbage collection.
 */
export class CompactManifest {
  readonly #stored:
    | SignedManifest
    | { readonly head: Omit<Manifest, "units">; readonly hashes: Buffer };
  #parsed: WeakRef<Manifest>;

  constructor(signed: SignedManifest, parsed: Manifest) {
    const { units, ...head } = parsed;
    this.#stored =
      units.length > TEXT_UNITS_MAX
        ? { head, hashes: Buffer.from(units.join(""), "hex") }
        : { ...signed };
    this.#parsed = new WeakRef(parsed);
  }

  /**
   * A long manifest loses its signature. That is safe, because a stored version is not verified
   * again.
   */
  get signed(): SignedManifest {
    if ("payload" in this.#stored) return this.#stored;
    const payload = JSON.stringify({ ...this.#stored.head, units: this.parsed.units });
    return { payload, signature: "", certificates: [] };
  }

  get parsed(): Manifest {
    const parsed = this.#parsed.deref() ?? this.#parse();
    this.#parsed = new WeakRef(parsed);
    return parsed;
  }

  #parse(): Manifest {
    if ("payload" in this.#stored) return JSON.parse(this.#stored.payload) as Manifest;
    const { head, hashes } = this.#stored;
    const units: string[] = [];
    for (let at = 0; at < hashes.length; at += HASH_BYTES)
      units.push(hashes.toString("hex", at, at + HASH_BYTES));
    return { ...head, units };
  }
}
