// Removes the pending change from a version. Agents persist the result and revert to it, so an undo
// or restart loses no other change made meanwhile. The server sends the exact difference
// (registry/pending/overlay.ts), so this also works on a host that had no earlier version. Pure.

import {
  type ConfigUnit,
  FALLBACK_PREFIX,
  STEP_PREFIX,
  type UnitBody,
} from "#agent/api/session/session.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { changeBetween } from "./unit-list.ts";

/** A version's hashes, and its core units. The units of a pending change are always among those. */
interface Version {
  readonly hashes: readonly string[];
  readonly core: ReadonlyMap<string, ConfigUnit>;
}

/**
 * `settled` is the last version without the change. Returns undefined if it is still current. `restored`
 * has the units that the change replaces, by hash.
 */
export function withoutPending(pending: Version, settled: Version | undefined) {
  const core = [...pending.core.values()];
  const dropped = new Set(core.filter(isStep).flatMap((unit) => [unit.hash, ...addedBy(unit)]));
  const fallbacks = core.filter(({ body }) => body.startsWith(FALLBACK_PREFIX));
  const restored = new Map(fallbacks.map((unit) => [unit.hash, unwrapped(unit)]));
  const hashes = pending.hashes
    .filter((hash) => !dropped.has(hash))
    .map((hash) => restored.get(hash)?.hash ?? hash);
  const { added, removed } = changeBetween(settled?.hashes ?? [], hashes);
  const isSame = added.length === 0 && removed.every((hash) => isStep(settled?.core.get(hash)));
  if (isSame) return undefined;
  return { hashes, restored: new Map(restored.values().map((unit) => [unit.hash, unit])) };
}

const isStep = (unit: ConfigUnit | undefined): boolean =>
  unit?.body.startsWith(STEP_PREFIX) === true;

const addedBy = ({ body }: ConfigUnit): readonly string[] =>
  (JSON.parse(body) as Extract<UnitBody, { is: "step" }>).units;

function unwrapped(unit: ConfigUnit): ConfigUnit {
  const body = unit.body.slice(FALLBACK_PREFIX.length, -1);
  return { hash: sha256Hex(new TextEncoder().encode(body)), body };
}
