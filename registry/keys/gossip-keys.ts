// Rotates the gossip key in three steps, like memberlist's keyring. The first key encrypts and all
// keys decrypt, so members that are one step apart still understand each other.
//
//   [old] --install--> [old, new] --use--> [new, old] --remove--> [new]
import { randomBytes } from "node:crypto";
import type { KeysVersion } from "#agent/api/session/gossip.ts";

/** A host without a server gets each step from another host within this time. */
export const STEP_MS = 10_000;
/** Scaling groups lose hosts constantly, so those removals share one rotation in this time. */
export const ROUTINE_PAUSE_MS = 600_000;

/** Opaque values. A key is replaced when one of them differs from its value at the key's creation. */
export interface KeyCauses {
  readonly epoch: number;
  readonly urgent: string;
  readonly routine: string;
}

export interface GossipKeys extends KeyCauses, KeysVersion {
  /** 32 bytes each, in base64. */
  readonly keys: readonly string[];
  readonly step: "installed" | "used" | "done";
}

const newKey = (): string => randomBytes(32).toString("base64");

/** `ageMs` is the time since the last step. Undefined: no step is due. */
export function nextGossipKeys(
  now: GossipKeys | undefined,
  causes: KeyCauses,
  ageMs: number,
): GossipKeys | undefined {
  const generation = (now?.generation ?? 0) + 1;
  // The keys of a restored store are outdated, and a revoked host may have them.
  if (now?.epoch !== causes.epoch) return { ...causes, generation, keys: [newKey()], step: "done" };
  const { keys, step } = now;
  if (step !== "done" && ageMs < STEP_MS) return undefined;
  if (step === "installed") return { ...now, generation, keys: keys.toReversed(), step: "used" };
  if (step === "used") return { ...now, generation, keys: keys.slice(0, 1), step: "done" };
  const isDue =
    now.urgent !== causes.urgent || (now.routine !== causes.routine && ageMs >= ROUTINE_PAUSE_MS);
  return isDue
    ? { ...causes, generation, keys: [...keys, newKey()], step: "installed" }
    : undefined;
}
