// Applies configuration deltas (agent/api/session/deltas.ts): rebuilds the full version and
// verifies it against the server's signature.

import {
  applyPieces,
  type DeltaMessage,
  type PacksMessage,
  type Piece,
  PROOF_HASHES_MAX,
  RECEIPT_CHARS_MAX,
  type SignedBatch,
  UNITS_MAX,
} from "#agent/api/session/deltas.ts";
import {
  type ConfigUnit,
  type Manifest,
  MESSAGE_BYTES_MAX,
  type SignedManifest,
  UNIT_BYTES_MAX,
} from "#agent/api/session/session.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { isCount } from "#agent/base/format/json-values.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { unsigned } from "#agent/control/config/unit-list.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { CHAIN_LENGTH_MAX } from "#agent/pki/chain-length.ts";
import { rootOf } from "#agent/pki/merkle-tree.ts";
import { chunksOf, digestOf, versionLeaf } from "#agent/pki/version-digest.ts";

/** Size limit for units that arrive before their delta. */
const ARRIVED_BYTES_MAX = 256 * 1_048_576;
/** After this many consecutive deltas that did not apply, the next session requests all units. */
const MISMATCHES_MAX = 2;

/** Verifies the signer and the signature, and returns the payload. */
export type VerifySigned = (signed: SignedManifest) => Promise<Result<string, string>>;

export interface ArrivedVersion {
  readonly manifest: Manifest;
  readonly signed: SignedManifest;
  /** The new units, by hash. */
  readonly arrived: ReadonlyMap<string, ConfigUnit>;
}

/** One instance lasts for the agent's lifetime. After any error, the session must be closed. */
export class DeltaReader {
  readonly #host: string;
  readonly #verify: VerifySigned;
  #added: ConfigUnit[] = [];
  #addedBytes = 0;
  #certificates: readonly string[] = [];
  #mismatches = 0;

  constructor(host: string, verify: VerifySigned) {
    this.#host = host;
    this.#verify = verify;
  }

  /** Starts a session. Returns the hello's `chunks`. */
  startSession(hashes: readonly string[]): readonly string[] {
    this.#takeAdded();
    this.#certificates = [];
    return this.#mismatches >= MISMATCHES_MAX ? [] : chunksOf(hashes);
  }

  /** Buffers new units for the next delta. Returns the error, if any. */
  gather(packs: readonly string[]): string | undefined {
    for (const pack of packs) {
      const units = unpack(pack);
      if (!units.ok) return units.error;
      for (const unit of units.value) {
        this.#added.push(unit);
        this.#addedBytes += unit.body.length;
      }
      if (this.#addedBytes > ARRIVED_BYTES_MAX || this.#added.length > UNITS_MAX)
        return "the server sent too many units for one version";
    }
    return undefined;
  }

  /** `base` lists the unit hashes of the running version. */
  async read(
    delta: DeltaMessage,
    base: readonly string[],
  ): Promise<Result<ArrivedVersion, string>> {
    const failure = this.gather(delta.packs);
    const added = this.#takeAdded();
    if (failure !== undefined) return err(failure);
    const { epoch, version, digest, payload, signature, receipt } = delta;
    const certificates = delta.certificates ?? this.#certificates;
    this.#certificates = certificates;
    const verified = await this.#verify({ payload, signature, certificates });
    if (!verified.ok) return verified;
    const batch = parseBatch(verified.value);
    const host = this.#host;
    if (batch?.root !== rootOf(versionLeaf(host, delta, digest), delta.proof))
      return err(`the server's signature does not cover version ${version} for this host`);
    const hashes = added.map(({ hash }) => hash);
    const units = applyPieces(base, delta.pieces, hashes);
    if (units === undefined || digestOf(units) !== digest) {
      this.#mismatches++;
      return err(`the delta of version ${version} does not fit the running version`);
    }
    this.#mismatches = 0;
    const manifest = { epoch, version, host, units, issuedAtMs: batch.issuedAtMs, receipt };
    const signed = unsigned(manifest);
    return ok({ manifest, signed, arrived: new Map(added.map((unit) => [unit.hash, unit])) });
  }

  #takeAdded(): readonly ConfigUnit[] {
    const added = this.#added;
    this.#added = [];
    this.#addedBytes = 0;
    return added;
  }
}

/** Decompresses the units of one pack, up to MESSAGE_BYTES_MAX. */
export function unpack(pack: string): Result<ConfigUnit[], string> {
  let bytes: Buffer;
  try {
    bytes = process
      .getBuiltinModule("node:zlib")
      .inflateRawSync(Buffer.from(pack, "base64"), { maxOutputLength: MESSAGE_BYTES_MAX });
  } catch {
    return err("a pack of units is damaged or too large");
  }
  const units: ConfigUnit[] = [];
  for (let from = 0; from < bytes.length; ) {
    const feed = bytes.indexOf(10, from);
    const to = feed < 0 ? bytes.length : feed;
    if (to - from > UNIT_BYTES_MAX) return err("a unit is too large");
    if (units.length === UNITS_MAX) return err("too many units at once");
    const body = bytes.toString("utf8", from, to);
    units.push({ hash: sha256Hex(body), body });
    from = to + 1;
  }
  return ok(units);
}

type Fields = { readonly [name: string]: unknown };

/** Parses a message of type `packs` or `delta`. */
export function parseDeltaMessage(message: Fields): Result<PacksMessage | DeltaMessage, string> {
  const { packs, epoch, version, digest, pieces, proof, payload, signature, certificates } =
    message;
  if (!isList(packs, UNITS_MAX, isText)) return err("a message without its packs");
  if (message["type"] === "packs") return ok({ type: "packs", packs });
  if (
    !isCount(epoch) ||
    !isCount(version) ||
    !isHash(digest) ||
    !isList(pieces, UNITS_MAX, isPiece)
  )
    return err("a delta without version, digest or pieces");
  if (!isList(proof, PROOF_HASHES_MAX, isHash) || !isText(payload) || !isText(signature))
    return err("a delta without proof, payload or signature");
  if (certificates !== undefined && !isList(certificates, CHAIN_LENGTH_MAX, isText))
    return err("a delta's certificates are malformed");
  const { receipt } = message;
  if (receipt !== undefined && !(isText(receipt) && receipt.length <= RECEIPT_CHARS_MAX))
    return err("a delta's receipt is malformed");
  const signed = { proof, payload, signature, certificates, receipt };
  return ok({ type: "delta", epoch, version, digest, pieces, packs, ...signed });
}

function parseBatch(payload: string): SignedBatch | undefined {
  const { root, issuedAtMs } = (tryParseJson(payload) ?? {}) as Fields;
  return isHash(root) && isCount(issuedAtMs) ? { root, issuedAtMs } : undefined;
}

export const isHash = (value: unknown): value is string =>
  typeof value === "string" && /^[0-9a-f]{64}$/.test(value);
const isText = (value: unknown): value is string => typeof value === "string";
const isPiece = (value: unknown): value is Piece =>
  isCount(value) || (isList(value, 2, isCount) && value.length === 2);

export const isList = <T>(
  value: unknown,
  lengthMax: number,
  isItem: (item: unknown) => item is T,
): value is T[] => Array.isArray(value) && value.length <= lengthMax && value.every(isItem);
