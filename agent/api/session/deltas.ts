// Delta encoding of config versions, so that a push is proportional to the change (ADR 83). A
// version is an ordered list of unit hashes. A delta builds it from ranges of the agent's list and
// from new units. The server signs the result, never the edit, so a wrong base or a truncated delta
// cannot produce an accepted version.

/** Maximum number of units in one version. */
export const UNITS_MAX = 100_000;
/** The capability of an agent that accepts as many. Others accept SMALL_MESH_UNITS_MAX. */
export const LARGE_MESHES = "units@100000";
export const SMALL_MESH_UNITS_MAX = 25_000;
/** Maximum number of hashes in a Merkle proof, enough for a million hosts. */
export const PROOF_HASHES_MAX = 20;

/** A range of the base list, or the number of new units that come next. */
export type Piece = readonly [from: number, count: number] | number;

/** New units ahead of their delta. Each pack is base64 of raw DEFLATE (RFC 1951) of unit bodies with line feeds between them. */
export interface PacksMessage {
  readonly type: "packs";
  readonly packs: readonly string[];
}

/** The base is the version that the agent acknowledged last in this session, or else that of its hello. */
export interface DeltaMessage {
  readonly type: "delta";
  readonly epoch: number;
  readonly version: number;
  /** Digest of the resulting list. See digestOf(). */
  readonly digest: string;
  readonly pieces: readonly Piece[];
  readonly packs: readonly string[];
  /** Merkle proof from this host's leaf to the batch's root. See pki/merkle-tree.ts. */
  readonly proof: readonly string[];
  /** JSON of a SignedBatch, and its signature, as in SignedManifest. */
  readonly payload: string;
  readonly signature: string;
  /** Absent: the same chain as in the session's previous delta. */
  readonly certificates?: readonly string[] | undefined;
  /** Opaque to the agent, which returns it in its hello. See Manifest. */
  readonly receipt?: string | undefined;
}

/** A receipt contains the host's grants and labels. */
export const RECEIPT_CHARS_MAX = 262_144;

/** One signature covers the versions of all hosts in the same push. */
export interface SignedBatch {
  readonly root: string;
  readonly issuedAtMs: number;
}

/**
 * Builds the new list of hashes. Returns undefined if the pieces do not fit the base or the new
 * units, or the result would exceed UNITS_MAX.
 */
export function applyPieces(
  base: readonly string[],
  pieces: readonly Piece[],
  added: readonly string[],
): string[] | undefined {
  const list: string[] = [];
  let used = 0;
  for (const piece of pieces) {
    const isNew = typeof piece === "number";
    const [from, count] = isNew ? [used, piece] : piece;
    const source = isNew ? added : base;
    if (from + count > source.length || list.length + count > UNITS_MAX) return undefined;
    for (let i = from; i < from + count; i++) list.push(source[i] as string);
    if (isNew) used += count;
  }
  return used === added.length ? list : undefined;
}
