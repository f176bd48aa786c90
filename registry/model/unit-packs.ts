// Batches and compresses config units for the wire. Each pack is compressed once and shared by all
// hosts that need it.
import { deflateRawSync } from "node:zlib";
import { type ConfigUnit, UNIT_BYTES_MAX } from "#agent/api/session/session.ts";
import { digestOf } from "#agent/pki/version-digest.ts";

export const BATCH_ITEMS_MAX = 256;

/**
 * Keyed by a run's first unit, so an entry is collected with that unit. It references no other
 * unit, so replaced ones are not retained.
 */
const packed = new WeakMap<
  ConfigUnit,
  { readonly digest: string; readonly packs: readonly string[] }
>();

export const hashesOf = (units: readonly ConfigUnit[]): string[] => units.map(({ hash }) => hash);

/** The units as packs of agent/api/session/deltas.ts, in their order. */
export function packsOf(units: readonly ConfigUnit[]): readonly string[] {
  const [first] = units;
  if (first === undefined) return [];
  const digest = digestOf(hashesOf(units));
  const known = packed.get(first);
  if (known?.digest === digest) return known.packs;
  const packs = unitBatches(units).map((batch) =>
    deflateRawSync(batch.map(({ body }) => body).join("\n")).toString("base64"),
  );
  packed.set(first, { digest, packs });
  return packs;
}

/** Bounded in count and bytes, so that no message comes near MESSAGE_BYTES_MAX. */
const unitBatches = (units: readonly ConfigUnit[]): ConfigUnit[][] =>
  batches(units, ({ body }) => body.length, UNIT_BYTES_MAX);

/** Splits items into batches. An item larger than `charsMax` gets a batch of its own. */
export function batches<T>(
  items: readonly T[],
  charsOf: (item: T) => number,
  charsMax: number,
): T[][] {
  const all: T[][] = [];
  let chars = 0;
  for (const item of items) {
    const last = all.at(-1);
    chars += charsOf(item);
    if (last !== undefined && last.length < BATCH_ITEMS_MAX && chars <= charsMax) last.push(item);
    else {
      all.push([item]);
      chars = charsOf(item);
    }
  }
  return all;
}
