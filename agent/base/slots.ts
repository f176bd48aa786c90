// Slots: 32-bit counters in memory shared by all worker threads, for per-agent connection limits,
// outlier counts and budgets. Slot numbers are allocated when a snapshot is compiled.

import { assert } from "./assert.ts";

export interface Slots {
  /** Adds and returns the new value, atomically across threads. */
  add(slot: number, delta: number): number;
  /**
   * Like add(), for a resource that this thread holds, such as an open connection or an active
   * request. The amount is released if the thread dies.
   */
  hold(slot: number, delta: number): number;
  read(slot: number): number;
  /** Like read(), without a memory barrier. For estimates. */
  readRelaxed(slot: number): number;
  write(slot: number, value: number): void;
  /**
   * Compare-and-swap: sets the slot to `value` if it equals `expected`. Returns the previous value.
   */
  exchange(slot: number, expected: number, value: number): number;
}

// Slots below 64 are reserved for the agent. The compiler allocates the others.

/** Number of open connections in all data threads. */
export const OPEN_CONNECTIONS_SLOT = 0;
/**
 * Incremented whenever a host goes down or comes back. Readers compare it with the last value to
 * detect changes.
 */
export const HEALTH_GENERATION_SLOT = 1;
/** Number of hosts that are down. */
export const HOSTS_DOWN_SLOT = 2;
/**
 * 1 while the agent installs the host's first rules. It cannot reach an app without them, so it
 * rejects mesh handshakes and clients try another host.
 */
export const FIRST_RULES_SLOT = 3;
/** Always 0. The ejection time of endpoints that have no slots of their own. */
export const NEVER_EJECTED_SLOT = 4;
/** 1 from the start of the shutdown delay. Exported ports then close after each response. */
export const STOPPING_SLOT = 5;
/** 1 until the rules of a new UDP port exist. Its app's replies would leave in plaintext, so new sessions wait. */
export const UDP_RULES_SLOT = 6;
/** Incremented whenever the host's firewall, devices or addresses may have changed. */
export const HOST_CHANGES_SLOT = 16;

/** Marks for ports with a server-first protocol (agent/proxy/connection/server-first.ts). */
export const SERVER_FIRST_SLOT = 32;
export const SERVER_FIRST_SLOTS = 32;

/** Values of a host's health slot. The transitions are in agent/resilience/host-health.ts. */
export const HOST_UP = 0;
export const HOST_DOWN = 1;
export const HOST_VOUCHED = 2;
export const HOST_LEAVING = 3;

export class SharedSlots implements Slots {
  readonly #cells: Int32Array;
  /**
   * This thread's contribution to each slot. Only this thread writes it while alive, so it needs no
   * atomics.
   */
  readonly #held: Int32Array | undefined;

  /** `held` has the same length as `memory`. Omit it if the process dies with this thread. */
  constructor(memory: SharedArrayBuffer | ArrayBuffer, held?: SharedArrayBuffer) {
    this.#cells = new Int32Array(memory as ArrayBuffer);
    this.#held = held === undefined ? undefined : new Int32Array(held);
  }

  add(slot: number, delta: number): number {
    return Atomics.add(this.#cells, slot, delta) + delta;
  }
  hold(slot: number, delta: number): number {
    const held = this.#held;
    if (held !== undefined) {
      const count = (held[slot] as number) + delta;
      assert(count >= 0, "a thread releases only what it holds");
      held[slot] = count;
    }
    return this.add(slot, delta);
  }
  read(slot: number): number {
    return Atomics.load(this.#cells, slot);
  }
  readRelaxed(slot: number): number {
    return this.#cells[slot] as number;
  }
  write(slot: number, value: number): void {
    Atomics.store(this.#cells, slot, value);
  }
  exchange(slot: number, expected: number, value: number): number {
    return Atomics.compareExchange(this.#cells, slot, expected, value);
  }
}

/** Releases the amounts that a dead thread still held. Returns the number of slots changed. */
export function releaseThreadSlots(memory: SharedArrayBuffer, held: SharedArrayBuffer): number {
  const cells = new Int32Array(memory);
  const left = new Int32Array(held);
  let slots = 0;
  for (let slot = 0; slot < left.length; slot++) {
    const count = left[slot] as number;
    if (count === 0) continue;
    Atomics.sub(cells, slot, count);
    slots++;
  }
  left.fill(0);
  return slots;
}
