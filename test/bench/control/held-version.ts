// The configuration version that a stand-in holds. Messages stay unparsed until a hello needs the
// list of hashes, because parsing them costs more than sending them. A stand-in checks no signature
// and compiles nothing.
import { applyPieces, type DeltaMessage, type PacksMessage } from "#agent/api/session/deltas.ts";
import { unpack } from "#agent/control/session/delta-reader.ts";
import type { Position } from "#registry/store/store.ts";

type Pieces = readonly Buffer[];

export const parsed = <T>(pieces: Pieces): T => JSON.parse(Buffer.concat(pieces).toString());

/** All stand-ins receive the same packs. */
const hashesOfPacks = new Map<string, readonly string[]>();

export class HeldVersion {
  position: Position = { epoch: 0, version: 0 };
  #hashes: readonly string[] = [];
  #packs: Pieces[] = [];
  #unread: (() => void)[] = [];

  /** `head`: the message's first bytes. Returns true for a message that completes a version. */
  hear(type: string, head: string, message: Pieces): boolean {
    if (type === "packs") this.#packs.push(message);
    if (type !== "delta") return false;
    const [, epoch, version] = /epoch":(\d+),"version":(\d+)/.exec(head) ?? [];
    if (version === undefined) throw new Error(`a ${type} does not begin with its version`);
    this.position = { epoch: Number(epoch), version: Number(version) };
    const packs = this.#packs.splice(0);
    this.#unread.push(() => this.#readDelta(packs, message));
    return true;
  }

  /** The session ended: packs without their delta are dropped. */
  interrupt(): void {
    this.#packs = [];
  }

  get hashes(): readonly string[] {
    for (const read of this.#unread.splice(0)) read();
    return this.#hashes;
  }

  #readDelta(before: readonly Pieces[], message: Pieces): void {
    const delta = parsed<DeltaMessage>(message);
    const packs = [...before.flatMap((one) => parsed<PacksMessage>(one).packs), ...delta.packs];
    const hashes = applyPieces(this.#hashes, delta.pieces, packs.flatMap(hashesOf));
    if (hashes === undefined) throw new Error(`the delta of version ${delta.version} does not fit`);
    this.#hashes = hashes;
  }
}

function hashesOf(pack: string): readonly string[] {
  const known = hashesOfPacks.get(pack);
  if (known !== undefined) return known;
  const units = unpack(pack);
  if (!units.ok) throw new Error(units.error);
  const hashes = units.value.map(({ hash }) => hash);
  hashesOfPacks.set(pack, hashes);
  return hashes;
}
