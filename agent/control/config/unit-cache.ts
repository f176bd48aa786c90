// The units of a version as an agent holds them: those of the core as they came, all others packed, part by part (record 84).
import type { Unit, UnitBody } from "../../api/session/session.ts";
import { sha256Hex } from "../../pki/sha256.ts";
import { reachOf } from "../../policy/compile/unit-reach.ts";
import {
  idsAt,
  idsOf,
  type PackedTable,
  readRow,
  type TableRow,
} from "../../policy/packed-table.ts";

export interface HeldUnits {
  /** By hash. Compiled at every change. */
  readonly core: ReadonlyMap<string, Unit>;
  /** Absent: all units are in the core. */
  readonly parts?: HeldParts | undefined;
}

export interface HeldParts {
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
  readonly units: readonly Unit[];
  readonly slots: readonly SlotEntry[];
}

const keysOf = (labels: readonly string[], units: readonly Unit[]): string[] => [
  ...labels,
  ...units.map(({ hash }) => hash),
];

export function sourceRow(
  id: number,
  { labels, units, slots }: Omit<SourcePart, "bodies"> & { readonly units: readonly Unit[] },
): TableRow {
  const value: SourcePart = { labels, bodies: units.map(({ body }) => body), slots };
  return { id, keys: keysOf(labels, units), value };
}

/** Without `ids`: all parts. */
export function openSources({ parts }: HeldUnits, ids?: Iterable<number>): OpenedSources[] {
  if (parts === undefined) return [];
  return [...(ids ?? idsOf(parts.table))].map((id) => {
    const { labels, bodies, slots } = readRow<SourcePart>(parts.table, id) as SourcePart;
    const units = bodies.map((body) => ({ hash: sha256Hex(body), body }));
    return { id, keys: keysOf(labels, units), units, slots };
  });
}

/** Units of the core and of the opened parts, by hash. */
export function unitsOf(held: HeldUnits, opened: readonly OpenedSources[]): Map<string, Unit> {
  const byHash = new Map(held.core);
  for (const { units } of opened) for (const unit of units) byHash.set(unit.hash, unit);
  return byHash;
}

export function heldUnit(held: HeldUnits, hash: string): Unit | undefined {
  const inCore = held.core.get(hash);
  if (inCore !== undefined || held.parts === undefined) return inCore;
  const opened = openSources(held, idsAt(held.parts.table, hash));
  return opened.flatMap(({ units }) => units).find((unit) => unit.hash === hash);
}

/** Ids of the parts that must be compiled again. Undefined: all. */
export function partsConcerned(
  { core, parts }: HeldUnits,
  added: readonly Unit[],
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
