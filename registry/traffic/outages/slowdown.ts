// Follows the latency of one edge, slot by slot (docs/design/telemetry.md). Pure.
//
// A response counts when it arrives, so a server that waits for a lock has none. The time that the
// clients wait shows such a server.

import { compareSamples, DEFAULT_CRITERIA } from "#agent/contracts/health/compare-samples.ts";
import { quantileOf } from "#registry/traffic/edge-figures.ts";
import { FIELD, MINUTE_MS, SLOT_MS } from "#registry/traffic/edge-record.ts";
import {
  countSlow,
  hasMoreSlow,
  hasSlowed,
  SLOW_MINUTES_MAX,
  type UsualLatency,
  withoutBlockingReads,
} from "#registry/traffic/latency-baselines.ts";

const SLOT_SECONDS = SLOT_MS / 1_000;
const SLOTS_MAX = (SLOW_MINUTES_MAX * MINUTE_MS) / SLOT_MS;
const BAD_MIN = 10;
/** The sum covers about the last half minute. */
const DECAY = 0.85;
/** A slowdown continues through this many slots without slow responses, because it may have few. */
const GAP_SLOTS_MAX = 2;

export interface SlowdownConfig {
  /** The least rise of the share of slow responses. */
  readonly rise: number;
  /** The least slots with more slow responses than usual, and the last of them with that rise. */
  readonly slotsMin: number;
  readonly slowSlotsMin: number;
}

/** The smaller the rise, the longer it must last. */
export const SLOWDOWNS: readonly SlowdownConfig[] = [
  // One slow replica of three. A single burst can fill three slots. The first slots also hold fast
  // responses, and many more of them if the clients wait for each response.
  { rise: 0.2, slotsMin: 4, slowSlotsMin: 2 },
  // A slow canary that moves the p95.
  { rise: 0.05, slotsMin: MINUTE_MS / SLOT_MS, slowSlotsMin: MINUTE_MS / SLOT_MS },
];

export class Slowdown {
  /** Since slow responses became more frequent. 0: they are not. */
  slots = 0;
  /** False: the slowness is too short, or may be chance. */
  isProven = false;
  readonly #config: SlowdownConfig;
  /** As of the first slow slot, because the baseline may learn the first slow seconds. */
  #usual: UsualLatency | undefined;
  /** The slow slots. */
  #recent: { sum: Float64Array; weight: number; slots: number } | undefined;
  #gapSlots = 0;

  constructor(config: SlowdownConfig) {
    this.#config = config;
  }

  /** Undefined: the edge has hardly any slow responses. */
  get figures() {
    if (this.#usual === undefined || this.#recent === undefined) return undefined;
    const { sum, weight } = this.#recent;
    const { calls, bad } = countSlow(this.#usual, sum);
    if (bad < DEFAULT_CRITERIA.badMin) return undefined;
    const p95Ms = quantileOf(sum, 0.95) ?? 0;
    return { p95Ms, usualP95Ms: this.#usual.p95Ms, perSlot: calls / weight };
  }

  add(reported: Float64Array, baseline: UsualLatency | undefined): void {
    const usual = this.#recent === undefined ? baseline : this.#usual;
    if (usual === undefined) return;
    this.#usual = usual;
    this.slots++;
    const slot = withoutBlockingReads(reported);
    const counts = countSlow(usual, slot);
    const { rise, slotsMin, slowSlotsMin } = this.#config;
    const [share, usualShare] = [counts.bad / counts.calls, usual.bad / usual.calls];
    if (this.slots > SLOTS_MAX) this.#end();
    else if (share >= usualShare + rise && hasSlowed(usual, slot, SLOT_SECONDS))
      this.#addSlow(usual, slot);
    else if (this.isProven || (this.#recent !== undefined && counts.calls === 0)) this.#addGap();
    else if (share > 2 * usualShare && hasMoreSlow(usual, counts, SLOT_SECONDS)) {
      this.#recent = undefined;
      this.slots = Math.min(this.slots, slotsMin - slowSlotsMin);
    } else this.#end();
  }

  #addGap(): void {
    if (++this.#gapSlots > GAP_SLOTS_MAX) this.#end();
  }

  #addSlow(usual: UsualLatency, slot: Float64Array): void {
    const { sum: before, weight = 0, slots = 0 } = this.#recent ?? {};
    const sum = slot.map((amount, field) => amount + DECAY * (before?.[field] ?? 0));
    this.#recent = { sum, weight: 1 + DECAY * weight, slots: slots + 1 };
    this.#gapSlots = 0;
    const { rise, slotsMin, slowSlotsMin } = this.#config;
    const criteria = { ...DEFAULT_CRITERIA, tolerance: rise, badMin: BAD_MIN, isSequential: true };
    this.isProven ||=
      this.slots >= slotsMin &&
      this.#recent.slots >= slowSlotsMin &&
      compareSamples(usual, countSlow(usual, sum), criteria) === "worse";
  }

  #end(): void {
    this.slots = 0;
    this.isProven = false;
    this.#usual = undefined;
    this.#recent = undefined;
  }
}

/** The waiting clients must exceed twice the usual number by this. */
const WAITING_RISE = 0.5;
/** The weight of a slot in the usual number. */
const WEIGHT = 0.02;
/** After this many slots, the waiting clients are usual. */
const WAITING_SLOTS_MAX = (60 * MINUTE_MS) / SLOT_MS;

/** Long polls and blocking reads wait too, so this alone is no problem. */
export class LongWaits {
  /** Since they began. 0: no more clients wait than usual. */
  slots = 0;
  /** The mean number of clients that waited in the last slot. */
  clients = 0;
  #usual = 0;
  #usualSlots = 0;

  add(sum: Float64Array): void {
    this.clients = (sum[FIELD.waitSeconds] ?? 0) / SLOT_SECONDS;
    const isUnusual = this.#usualSlots > 0 && this.clients > 2 * this.#usual + WAITING_RISE;
    this.slots = isUnusual ? this.slots + 1 : 0;
    if (this.slots > WAITING_SLOTS_MAX) this.#usual = this.clients;
    else if (!isUnusual)
      this.#usual += Math.max(WEIGHT, 1 / ++this.#usualSlots) * (this.clients - this.#usual);
  }
}
