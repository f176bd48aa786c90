// Publishes host health from gossip to the load balancers of the data threads, in one shared-memory
// slot per host (base/slots.ts). It also fills in the slots that a new snapshot assigns.
import type { Timer, Timers } from "#agent/base/clock.ts";
import {
  HEALTH_GENERATION_SLOT,
  HOST_DOWN,
  HOST_LEAVING,
  HOST_UP,
  HOST_VOUCHED,
  HOSTS_DOWN_SLOT,
  type Slots,
} from "#agent/base/slots.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

/**
 * How long a successful local connection overrides gossip's verdict. Each new success restarts the
 * period.
 */
export const VOUCHED_MS = 10_000;

/** `leaving`: the host itself requested no more traffic. A local success does not override that. */
export type HostHealth = "up" | "silent" | "leaving";
const VALUES = { up: HOST_UP, silent: HOST_DOWN, leaving: HOST_LEAVING } as const;

export interface HostHealthTableDeps {
  readonly slots: Slots;
  readonly timers: Timers;
  /** Wakes the data threads, so that they check the calls waiting on a host that is down. */
  onChange(): void;
}

export class HostHealthTable {
  readonly #deps: HostHealthTableDeps;
  readonly #down = new Map<string, Exclude<HostHealth, "up">>();
  #slotOf = new Map<string, number>();
  #expiryTimer: Timer | undefined;

  constructor(deps: HostHealthTableDeps) {
    this.#deps = deps;
  }

  get down(): readonly string[] {
    return [...this.#down.keys()].sort();
  }

  isDown(host: string): boolean {
    return this.#down.has(host);
  }

  /** Whether the host has endpoints in the latest snapshot. */
  hasEndpoints(host: string): boolean {
    return this.#slotOf.has(host);
  }

  /** Call before the threads receive the snapshot. Reassigned slots must already be zeroed. */
  useSnapshot({ endpoints, parts }: Pick<Snapshot, "endpoints" | "parts">): void {
    this.#slotOf = new Map(parts?.hostSlots);
    for (const { host, slots } of endpoints) {
      if (host !== undefined && slots.hostHealth !== undefined)
        this.#slotOf.set(host, slots.hostHealth);
    }
    for (const [host, health] of this.#down) this.#write(host, VALUES[health]);
    if (this.#down.size > 0) this.#changed();
  }

  set(host: string, health: HostHealth): void {
    if (health === (this.#down.get(host) ?? "up")) return;
    if (health === "up") this.#down.delete(host);
    else this.#down.set(host, health);
    this.#write(host, VALUES[health]);
    this.#changed();
    if (health !== "up" && this.#expiryTimer === undefined) this.#expireOverrides();
  }

  stop(): void {
    this.#expiryTimer?.cancel();
  }

  /** While any host is down, periodically expires the overrides from local successes. */
  #expireOverrides(): void {
    this.#expiryTimer = this.#deps.timers.after(VOUCHED_MS, () => {
      this.#expiryTimer = undefined;
      if (this.#down.size === 0) return;
      let expired = 0;
      for (const host of this.#down.keys()) {
        const slot = this.#slotOf.get(host);
        if (slot === undefined) continue;
        if (this.#deps.slots.exchange(slot, HOST_VOUCHED, HOST_DOWN) === HOST_VOUCHED) expired++;
      }
      if (expired > 0) this.#changed();
      this.#expireOverrides();
    });
  }

  #write(host: string, health: number): void {
    const slot = this.#slotOf.get(host);
    if (slot !== undefined) this.#deps.slots.write(slot, health);
  }

  #changed(): void {
    this.#deps.slots.write(HOSTS_DOWN_SLOT, this.#down.size);
    this.#deps.slots.add(HEALTH_GENERATION_SLOT, 1);
    this.#deps.onChange();
  }
}
