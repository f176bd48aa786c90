// The in-memory cache of a version's config units. Core units are stored as received; all others
// are packed (compressed) in parts (docs/design/config-push.md).
import type { ConfigUnit, UnitBody } from "#agent/api/session/session.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { reachOf } from "#agent/policy/compile/unit-reach.ts";
import {
  idsAt,
  idsOf,
  type PackedTable,
  readRow,
  type TableRow,
} from "#agent/policy/packed-table.ts";

export interface UnitCache {
  /** Keyed by hash. Recompiled at every change. */
  readonly core: ReadonlyMap<string, ConfigUnit>;
  /** Absent if all units are in the core. */
  readonly parts?: PackedSources | undefined;
}

export interface PackedSources {
  /** SourcePart rows under the id of the compiled part, indexed by label and by unit hash. */
  readonly table: PackedTable;
  readonly nextId: number;
  /** Number of parts that have each fact (pack-version.ts). */
  readonly tallies: readonly (readonly [fact: string, parts: number])[];
  /** Serialized form of everything that the parts depend on in this host's Workloads. */
  readonly viewpoint: string;
}

export type SlotEntry = readonly [key: string, slot: number];

interface SourcePart {
  readonly labels: readonly string[];
  /** Hashes are omitted, because they do not compress. */
  readonly bodies: readonly string[];
  readonly slots: readonly SlotEntry[];
}

export interface OpenedSources {
  readonly id: number;
  readonly keys: readonly string[];
  readonly units: readonly ConfigUnit[];
  readonly slots: readonly SlotEntry[];
}

const keysOf = (labels: readonly string[], units: readonly ConfigUnit[]): string[] => [
  ...labels,
  ...units.map(({ hash }) => hash),
];

export function sourceRow(
  id: number,
  { labels, units, slots }: Omit<SourcePart, "bodies"> & { readonly units: readonly ConfigUnit[] },
): TableRow {
  const value: SourcePart = { labels, bodies: units.map(({ body }) => body), slots };
  return { id, keys: keysOf(labels, units), value };
}

/** Unpacks the parts with these ids, or all parts. */
export function openSources({ parts }: UnitCache, ids?: Iterable<number>): OpenedSources[] {
  if (parts === undefined) return [];
  return [...(ids ?? idsOf(parts.table))].map((id) => {
    const { labels, bodies, slots } = readRow<SourcePart>(parts.table, id) as SourcePart;
    const units = bodies.map((body) => ({ hash: sha256Hex(body), body }));
    return { id, keys: keysOf(labels, units), units, slots };
  });
}

/** Units of the core and of the opened parts, by hash. */
export function unitsOf(
  cache: UnitCache,
  opened: readonly OpenedSources[],
): Map<string, ConfigUnit> {
  const byHash = new Map(cache.core);
  for (const { units } of opened) for (const unit of units) byHash.set(unit.hash, unit);
  return byHash;
}

export function cachedUnit(cache: UnitCache, hash: string): ConfigUnit | undefined {
  const inCore = cache.core.get(hash);
  if (inCore !== undefined || cache.parts === undefined) return inCore;
  const opened = openSources(cache, idsAt(cache.parts.table, hash));
  return opened.flatMap(({ units }) => units).find((unit) => unit.hash === hash);
}

/** Ids of the parts that must be recompiled. Undefined means all. */
export function affectedParts(
  { core, parts }: UnitCache,
  added: readonly ConfigUnit[],
  removed: readonly string[],
): ReadonlySet<number> | undefined {
  if (parts === undefined) return undefined;
  const ids = new Set(removed.flatMap((hash) => idsAt(parts.table, hash)));
  for (const { body } of [...added, ...removed.flatMap((hash) => core.get(hash) ?? [])]) {
    const { is, labels } = reachOf(JSON.parse(body) as UnitBody);
    if (is === "wide" || is === "whole") return undefined;
    for (const label of labels) for (const id of idsAt(parts.table, label)) ids.add(id);
  }
  return ids;
}
