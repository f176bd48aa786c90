// The hosts that take no traffic, as data threads read them: one shared slot a host (base/slots.ts). The gossip session says who is
// down; this writes it where every balancer looks, also when a snapshot gives a host its slot.
import type { Timer, Timers } from "../../base/clock.ts";
import {
  HEALTH_GENERATION_SLOT,
  HOST_DOWN,
  HOST_LEAVING,
  HOST_UP,
  HOST_VOUCHED,
  HOSTS_DOWN_SLOT,
  type Slots,
} from "../../base/slots.ts";
import type { Snapshot } from "../../policy/snapshot.ts";

/** How long a success of ours outweighs what gossip saw. It begins anew with the next. */
export const VOUCHED_MS = 10_000;

/** `leaving`: it asks for no traffic itself, which no success of ours outweighs. */
export type HostHealth = "up" | "silent" | "leaving";
const VALUES = { up: HOST_UP, silent: HOST_DOWN, leaving: HOST_LEAVING } as const;

export interface HostHealthTableDeps {
  readonly slots: Slots;
  readonly timers: Timers;
  /** Data threads look at once, for what waits at a host that is down. */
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

  /** In the newest snapshot. */
  hasEndpoints(host: string): boolean {
    return this.#slotOf.has(host);
  }

  /** To be called before threads get the snapshot: slots that changed hands are 0 by then. */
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

  /** While anybody is down: what was vouched for long ago counts no more. */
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
