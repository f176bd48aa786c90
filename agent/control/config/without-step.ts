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

/** `settled` holds the last units without the change. Returns undefined if they are still current. */
export function withoutStep(
  pending: readonly ConfigUnit[],
  settled: readonly ConfigUnit[],
): readonly ConfigUnit[] | undefined {
  const added = new Set(pending.filter(isStep).flatMap(addedBy));
  const units = pending.filter((unit) => !isStep(unit) && !added.has(unit.hash)).map(unwrapped);
  const known = new Set(settled.filter((unit) => !isStep(unit)).map(({ hash }) => hash));
  const isSame = units.length === known.size && units.every(({ hash }) => known.has(hash));
  return isSame ? undefined : units;
}

const isStep = ({ body }: ConfigUnit): boolean => body.startsWith(STEP_PREFIX);

const addedBy = ({ body }: ConfigUnit): readonly string[] =>
  (JSON.parse(body) as Extract<UnitBody, { is: "step" }>).units;

function unwrapped(unit: ConfigUnit): ConfigUnit {
  if (!unit.body.startsWith(FALLBACK_PREFIX)) return unit;
  const body = unit.body.slice(FALLBACK_PREFIX.length, -1);
  return { hash: sha256Hex(new TextEncoder().encode(body)), body };
}
