// Decides whether an attested machine may join. Evidence does not show which user of the machine
// sent it, so a machine joins once, and afterwards only with the key of its last join. Pure.

import { findRow } from "./sorted-rows.ts";
import {
  type Attestation,
  type HostRecord,
  type MachineRecord,
  type SpentChallenge,
  TABLES,
  type TableChanges,
  type Tables,
  type TokenRefusal,
  type TokenUse,
} from "./store.ts";

/** Twice the largest mesh. Beyond it, the oldest machines without a host are forgotten. */
export const MACHINES_MAX = 20_000;

export interface KnownMachine extends Partial<MachineRecord> {
  readonly isMember: boolean;
}

/** A restore recovers hosts that joined after the backup, but not their machines' rows. */
export function findMachine(
  id: string,
  { hosts, machines = [] }: Pick<Tables, "hosts"> & Partial<Pick<Tables, "machines">>,
): KnownMachine {
  const row = findRow(machines, TABLES.machines, id);
  const host = hosts.find(({ group }) => group?.machine === id);
  if (host === undefined) return { ...row, isMember: false };
  const { name, joinKey = "", joinedAtMs } = host;
  return { ...row, id, host: name, joinKey, joinedAtMs, isMember: true };
}

/** `provenKey` is the earlier key that has signed the request. */
export function machineRefusal(
  { isBlocked, joinKey }: KnownMachine,
  provenKey: string | undefined,
): "machine_blocked" | "machine_joined" | undefined {
  if (isBlocked === true) return "machine_blocked";
  return joinKey === undefined || joinKey === provenKey ? undefined : "machine_joined";
}

/** The machines and challenges of one batch of joins. */
export class MachinePlan {
  readonly #stored: Tables;
  readonly #machines = new Map<string, MachineRecord>();
  readonly #challenges = new Map<string, SpentChallenge>();
  #atMs = 0;

  constructor(stored: Tables) {
    this.#stored = stored;
  }

  refusal({ challenge, machine, provenKey }: Attestation, host: string): TokenRefusal | undefined {
    const { id } = challenge;
    if (this.#challenges.has(id) || findRow(this.#stored.challenges, TABLES.challenges, id))
      return "challenge_used";
    if (this.#machines.has(machine)) return "machine_joined";
    const known = findMachine(machine, this.#stored);
    const isRenamed = known.isMember && known.host !== host;
    return machineRefusal(known, provenKey) ?? (isRenamed ? "machine_renamed" : undefined);
  }

  add({ machine: id, evidence, challenge }: Attestation, { host, joinKey, atMs }: TokenUse): void {
    this.#machines.set(id, { id, host, evidence, joinKey, joinedAtMs: atMs });
    this.#challenges.set(challenge.id, challenge);
    this.#atMs = atMs;
  }

  /** A join with a token writes no row, because the previous release lacks both tables. */
  get changes(): TableChanges<"machines" | "challenges"> {
    if (this.#machines.size === 0) return {};
    const { machines, challenges, hosts } = this.#stored;
    return {
      putMachines: [...this.#machines.values()],
      removeMachines: oldestUnused(machines, hosts, machines.length + this.#machines.size),
      putChallenges: [...this.#challenges.values()],
      removeChallenges: challenges.flatMap(({ id, untilMs }) => (untilMs < this.#atMs ? id : [])),
    };
  }
}

function oldestUnused(machines: Tables["machines"], hosts: readonly HostRecord[], count: number) {
  if (count <= MACHINES_MAX) return [];
  const members = new Set(hosts.map(({ group }) => group?.machine));
  return machines
    .filter(({ id, isBlocked }) => !members.has(id) && isBlocked !== true)
    .sort((a, b) => a.joinedAtMs - b.joinedAtMs)
    .slice(0, count - MACHINES_MAX)
    .map(TABLES.machines);
}
