// Reads an old process's usage of the host's connection and request limits, and adds it to the
// serving agent's counters (ADR 80). Each process numbers its own slots, so limits are identified
// by their SlotAllocator keys.
import type { Slots } from "#agent/base/slots.ts";
import { OPEN_CONNECTIONS_SLOT } from "#agent/base/slots.ts";
import type { ClusterSlots } from "#agent/policy/clusters.ts";
import { wholeSnapshot } from "#agent/policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

export interface LimitUsage {
  /** Counted against `--connections-max`. */
  readonly connections: number;
  /** Keyed by the offset of the client's slot. All generations hash clients with the same seed. */
  readonly callers: readonly (readonly [offset: number, connections: number])[];
  /** Counted against `maxConnections` and `http2MaxRequests`. */
  readonly limits: readonly (readonly [key: string, connections: number, requests: number])[];
}

export interface LimitCountersDeps {
  readonly slots: Slots;
  /** The slots that count connections per client: every `step`th slot of the range. */
  readonly callerSlots: { readonly first: number; readonly count: number; readonly step: number };
  snapshot(): Snapshot | undefined;
  /** See SlotAllocator.entries. */
  slotKeys(): readonly (readonly [key: string, slot: number])[];
}

export class LimitCounters {
  readonly #deps: LimitCountersDeps;
  readonly #limits = new WeakMap<Snapshot, ReadonlyMap<string, ClusterSlots>>();

  constructor(deps: LimitCountersDeps) {
    this.#deps = deps;
  }

  get connections(): number {
    return this.#deps.slots.read(OPEN_CONNECTIONS_SLOT);
  }

  /** This process's usage. */
  read(): LimitUsage {
    const { slots, callerSlots } = this.#deps;
    const callers: [number, number][] = [];
    for (let offset = 0; offset < callerSlots.count; offset += callerSlots.step) {
      const used = slots.read(callerSlots.first + offset);
      if (used > 0) callers.push([offset, used]);
    }
    const limits: [string, number, number][] = [];
    for (const [key, of] of this.#limitSlots) {
      const [connections, requests] = [slots.read(of.connections), slots.read(of.requests)];
      if (connections + requests > 0) limits.push([key, connections, requests]);
    }
    return { connections: this.connections, callers, limits };
  }

  /** Adds another process's usage to the local counters. Returns a function that releases it. */
  count({ connections, callers, limits }: LimitUsage): () => void {
    const { slots, callerSlots } = this.#deps;
    const counts: [slot: number, count: number][] = [[OPEN_CONNECTIONS_SLOT, connections]];
    for (const [offset, used] of callers)
      if (offset < callerSlots.count) counts.push([callerSlots.first + offset, used]);
    for (const [key, open, requests] of limits) {
      const of = this.#limitSlots.get(key);
      if (of !== undefined) counts.push([of.connections, open], [of.requests, requests]);
    }
    for (const [slot, count] of counts) slots.add(slot, count);
    return () => {
      for (const [slot, count] of counts) slots.add(slot, -count);
    };
  }

  get #limitSlots(): ReadonlyMap<string, ClusterSlots> {
    const snapshot = this.#deps.snapshot();
    if (snapshot === undefined) return new Map();
    const known = this.#limits.get(snapshot);
    if (known !== undefined) return known;
    const keys = new Map(this.#deps.slotKeys().map(([key, slot]) => [slot, key]));
    const pools = snapshot.workloads.flatMap(({ ports }) =>
      ports.flatMap(({ pool }) => pool ?? []),
    );
    const limits = new Map<string, ClusterSlots>();
    for (const { slots } of [...wholeSnapshot(snapshot).clusters, ...pools]) {
      const key = keys.get(slots.connections);
      if (key !== undefined) limits.set(key, slots);
    }
    this.#limits.set(snapshot, limits);
    return limits;
  }
}
