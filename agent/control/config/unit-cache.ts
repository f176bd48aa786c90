// The units of a version as an agent holds them: those of the core as they came, all others packed, part by part (record 84).
import type { ConfigUnit, UnitBody } from "../../api/session/session.ts";
import { sha256Hex } from "../../pki/sha256.ts";
import { reachOf } from "../../policy/compile/unit-reach.ts";
import {
  idsAt,
  idsOf,
  type PackedTable,
  readRow,
  type TableRow,
} from "../../policy/packed-table.ts";

export interface UnitCache {
  /** By hash. Compiled at every change. */
  readonly core: ReadonlyMap<string, ConfigUnit>;
  /** Absent: all units are in the core. */
  readonly parts?: PackedSources | undefined;
}

export interface PackedSources {
  /** SourcePart, under the id of the compiled part; found by labels and by the hashes of units. */
  readonly table: PackedTable;
  readonly nextId: number;
  /** How many parts have each fact (pack-version.ts). */
  readonly tallies: readonly (readonly [fact: string, parts: number])[];
  /** All that parts take from this host's Workloads, as text. */
  readonly viewpoint: string;
}

export type SlotEntry = readonly [key: string, slot: number];

interface SourcePart {
  readonly labels: readonly string[];
  /** Without their hashes, which do not compress. */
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

/** Without `ids`: all parts. */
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

/** Ids of the parts that must be compiled again. Undefined: all. */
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
