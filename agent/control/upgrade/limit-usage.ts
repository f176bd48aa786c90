// The places that an old process holds under the host's limits, and their count in the serving agent (record 80).
// Each process numbers its slots itself, so limits travel by their keys in the SlotBook.
import type { Slots } from "../../base/slots.ts";
import type { ClusterSlots } from "../../policy/clusters.ts";
import { wholeSnapshot } from "../../policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "../../policy/snapshot.ts";

export interface LimitUsage {
  /** Under `--connections-max`. */
  readonly connections: number;
  /** By the offset of the caller's slot. All generations hash callers with the same seed. */
  readonly callers: readonly (readonly [offset: number, connections: number])[];
  /** Under `maxConnections` and `http2MaxRequests`. */
  readonly limits: readonly (readonly [key: string, connections: number, requests: number])[];
}

export interface LimitCountersDeps {
  readonly slots: Slots;
  /** Slots that count callers' connections: one in every `step`. */
  readonly callerSlots: { readonly first: number; readonly count: number; readonly step: number };
  snapshot(): Snapshot | undefined;
  /** See SlotBook.entries. */
  slotKeys(): readonly (readonly [key: string, slot: number])[];
}

const CONNECTIONS_SLOT = 0;

export class LimitCounters {
  readonly #deps: LimitCountersDeps;
  readonly #limits = new WeakMap<Snapshot, ReadonlyMap<string, ClusterSlots>>();

  constructor(deps: LimitCountersDeps) {
    this.#deps = deps;
  }

  get connections(): number {
    return this.#deps.slots.read(CONNECTIONS_SLOT);
  }

  /** The places of this process. */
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

  /** Counts another process's places here. Returns the function that releases them. */
  count({ connections, callers, limits }: LimitUsage): () => void {
    const { slots, callerSlots } = this.#deps;
    const counts: [slot: number, count: number][] = [[CONNECTIONS_SLOT, connections]];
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
