// The memory budget for the buffers of all connections, on all threads. It counts two things:
//
// - Reservations: windows beyond their base size, and frames that are not acknowledged. A window
//   permits a peer to make the agent buffer that much.
// - The backlog: other bytes that wait for slow readers. It cannot be refused, so reads and base
//   windows shrink as it grows, down to BUFFER_BYTES_MIN. No connection is reset.
//
// A peer may hold as much as remains free, as in ../dynamic-quota.ts, so a new peer finds room.
// The counters are held slots, so the supervisor releases the share of a dead thread.
import type { Slots } from "#agent/base/slots.ts";

/** `peer` is an identity or an address. All amounts are whole bytes, and may be 0. */
export interface WindowBudget {
  /** Reserves up to `bytes`, and returns the amount granted. */
  acquire(peer: string, bytes: number): number;
  /** Reserves `bytes` even beyond the limits, for data that the agent already holds. */
  charge(peer: string, bytes: number): void;
  release(peer: string, bytes: number): void;
  /** Changes the backlog. `share` names the connections that isBacklogged() reports together. */
  addBacklog(bytes: number, share?: string): void;
  /** The most that a connection should read at once: from BUFFER_BYTES_MIN to 64 KiB. */
  readonly bufferBytesMax: number;
  /** False if the backlog leaves no room for copies that are only kept for a retry. */
  readonly allowsRetryBuffers: boolean;
  /** True if reservations and backlog together are too large to grow a window on speculation. */
  readonly isContended: boolean;
  /** True if this share's base windows must shrink to `bufferBytesMax`. */
  isBacklogged(share: string): boolean;
}

/** Every connection may hold buffers of this size, which are not counted. */
export const BUFFER_BYTES_MIN = 4_096;
/** The size of a read while the backlog is small. */
const BUFFER_BYTES_MAX = 65_536;
/**
 * A lowered window grows only after this many bytes. Until the kernel's buffers are full, a stalled
 * reader looks like a fast one.
 */
export const KERNEL_BYTES = 1 << 20;
/** From these sizes of the backlog on, base windows shrink, then reads too, and then both are minimal. */
const BACKLOG_BYTES = { high: 8 << 20, higher: 16 << 20, highest: 24 << 20 } as const;
/** A share with less keeps its windows, so that other services' slow readers do not slow it down. */
const SHARE_BACKLOG_BYTES = 512 << 10;
/** Far above the other steps, because a lost retry costs more than a small read. */
const RETRY_BACKLOG_BYTES = 64 << 20;
/** Beyond this backlog, no share is spared. */
const ALL_SHARES_BYTES = 96 << 20;

export interface WindowBudgetConfig {
  /** The limit for all peers together. At most 1 GiB, because slots have 32 bits. */
  readonly bytesMax: number;
  readonly peerBytesMax: number;
  /** The first two count the total and the backlog. Peers that hash to the same other slot have one share. */
  readonly slots: { readonly first: number; readonly count: number };
}

export interface WindowBudgetDeps {
  readonly slots: Pick<Slots, "hold" | "readRelaxed">;
  /** A keyed hash, so that a peer cannot choose its slot. It is the same on all threads. */
  hash(text: string): number;
}

/** One peer's limit fills 10 Gbit/s over a round trip of 50 ms. */
export const WINDOW_BUDGET_LIMITS = { bytesMax: 128 << 20, peerBytesMax: 64 << 20 } as const;
/**
 * HTTP/2 uses the same counters with a lower limit. Its peers may be anonymous and its credit is
 * irrevocable, so the last quarter is left to the mux.
 */
export const HTTP2_BUDGET_LIMITS = { ...WINDOW_BUDGET_LIMITS, bytesMax: 96 << 20 } as const;

/** For connections outside the data path: their windows neither grow nor shrink. */
export const FIXED_WINDOWS: WindowBudget = {
  acquire: () => 0,
  charge() {},
  release() {},
  addBacklog() {},
  bufferBytesMax: BUFFER_BYTES_MAX,
  allowsRetryBuffers: true,
  isContended: false,
  isBacklogged: () => false,
};

/** True while the backlog is so large that reads shrink. */
export const limitsReads = (budget: Pick<WindowBudget, "bufferBytesMax">): boolean =>
  budget.bufferBytesMax < BUFFER_BYTES_MAX;

/**
 * Frees a pool's large buffer at once while reads are limited, because neither free lists nor garbage
 * count in the budget. Returns true if it did. `buffer` must own its whole ArrayBuffer.
 */
export function freeIfLimited(
  buffer: Uint8Array,
  budget: Pick<WindowBudget, "bufferBytesMax">,
): boolean {
  if (buffer.length <= BUFFER_BYTES_MIN || !limitsReads(budget)) return false;
  (buffer.buffer as ArrayBuffer).transfer(0);
  return true;
}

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

  addBacklog(bytes: number, share?: string): void {
    this.#hold(this.#config.slots.first + 1, bytes);
    if (share !== undefined) this.#deps.slots.hold(this.#slotOf(share), bytes);
  }

  get bufferBytesMax(): number {
    const bytes = this.#backlogBytes;
    if (bytes < BACKLOG_BYTES.higher) return BUFFER_BYTES_MAX;
    return bytes < BACKLOG_BYTES.highest ? 16_384 : BUFFER_BYTES_MIN;
  }

  get allowsRetryBuffers(): boolean {
    return this.#backlogBytes < RETRY_BACKLOG_BYTES;
  }

  get isContended(): boolean {
    return this.#deps.slots.readRelaxed(this.#config.slots.first) >= BACKLOG_BYTES.high;
  }

  isBacklogged(share: string): boolean {
    if (this.#backlogBytes < BACKLOG_BYTES.high) return false;
    if (this.#backlogBytes >= ALL_SHARES_BYTES) return true;
    return this.#deps.slots.readRelaxed(this.#slotOf(share)) >= SHARE_BACKLOG_BYTES;
  }

  get #backlogBytes(): number {
    return this.#deps.slots.readRelaxed(this.#config.slots.first + 1);
  }

  #hold(slot: number, bytes: number): void {
    this.#deps.slots.hold(slot, bytes);
    this.#deps.slots.hold(this.#config.slots.first, bytes);
  }

  #slotOf(peer: string): number {
    const { first, count } = this.#config.slots;
    return first + 2 + ((this.#deps.hash(peer) >>> 0) % (count - 2));
  }
}
