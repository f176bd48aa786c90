// The memory budget for receive windows that have grown beyond their initial size. The mux and
// HTTP/2 share it, on all threads. A window permits a peer to make the agent buffer that much.
//
// A peer may hold as much as remains free, as in ../dynamic-quota.ts, so a new peer finds room.
// The counters are held slots, so the supervisor releases the share of a dead thread.
import type { Slots } from "../slots.ts";

/** `peer` is an identity or an address. All amounts are whole bytes, and may be 0. */
export interface WindowBudget {
  /** Reserves up to `bytes`, and returns the amount granted. */
  acquire(peer: string, bytes: number): number;
  /** Reserves `bytes` even beyond the limits, for data that the agent already holds. */
  charge(peer: string, bytes: number): void;
  release(peer: string, bytes: number): void;
}

export interface WindowBudgetConfig {
  /** The limit for all peers together. At most 1 GiB, because slots have 32 bits. */
  readonly bytesMax: number;
  readonly peerBytesMax: number;
  /** The first slot counts the total. Peers that hash to the same other slot have one share. */
  readonly slots: { readonly first: number; readonly count: number };
}

export interface WindowBudgetDeps {
  readonly slots: Pick<Slots, "hold">;
  /** A keyed hash, so that a peer cannot choose its slot. It is the same on all threads. */
  hash(text: string): number;
}

/** One peer's limit fills 10 Gbit/s over a round trip of 50 ms. */
export const WINDOW_BUDGET_LIMITS = { bytesMax: 256 << 20, peerBytesMax: 64 << 20 } as const;
/**
 * HTTP/2 uses the same counters with a lower limit. Its peers may be anonymous and its credit is
 * irrevocable, so the last quarter is left to the mux.
 */
export const HTTP2_BUDGET_LIMITS = { ...WINDOW_BUDGET_LIMITS, bytesMax: 192 << 20 } as const;

export class SharedWindowBudget implements WindowBudget {
  readonly #config: WindowBudgetConfig;
  readonly #deps: WindowBudgetDeps;

  constructor(config: WindowBudgetConfig, deps: WindowBudgetDeps) {
    this.#config = config;
    this.#deps = deps;
  }

  /** Returns a budget with other limits on the same counters. */
  withLimits(limits: Omit<WindowBudgetConfig, "slots">): WindowBudget {
    return new SharedWindowBudget({ ...this.#config, ...limits }, this.#deps);
  }

  acquire(peer: string, bytes: number): number {
    const { bytesMax, peerBytesMax, slots: range } = this.#config;
    const { slots } = this.#deps;
    const slot = this.#slotOf(peer);
    const wanted = Math.min(bytes, peerBytesMax);
    // Reserves first and returns the excess, so that concurrent threads cannot exceed a limit.
    const held = slots.hold(slot, wanted);
    const free = bytesMax - slots.hold(range.first, wanted);
    const excess = Math.min(wanted, Math.max(0, held - peerBytesMax, Math.ceil((held - free) / 2)));
    this.#hold(slot, -excess);
    return wanted - excess;
  }

  charge(peer: string, bytes: number): void {
    if (bytes > 0) this.#hold(this.#slotOf(peer), bytes);
  }

  release(peer: string, bytes: number): void {
    if (bytes > 0) this.#hold(this.#slotOf(peer), -bytes);
  }

  #hold(slot: number, bytes: number): void {
    this.#deps.slots.hold(slot, bytes);
    this.#deps.slots.hold(this.#config.slots.first, bytes);
  }

  #slotOf(peer: string): number {
    const { first, count } = this.#config.slots;
    return first + 1 + ((this.#deps.hash(peer) >>> 0) % (count - 1));
  }
}
