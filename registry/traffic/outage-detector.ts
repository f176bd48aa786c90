// Finds an outage in one sequence of calls, such as an edge's requests or its new connections
// (docs/design/telemetry.md). It receives one slot of SLOT_MS at a time. Pure.
//
// Failures need no baseline. Every other sign also occurs in healthy traffic, so it counts only in
// a decline: consecutive slots in which steady successes have stopped, or turned into other outcomes.

import {
  type CallCounts,
  CONFIDENCE,
  compareSamples,
  DEFAULT_CRITERIA,
} from "#agent/base/statistics/compare-samples.ts";
import {
  type Activity,
  type Evidence,
  hasVanished,
  healthOf,
  isSteady,
} from "#agent/base/statistics/health.ts";
import { MINUTE_MS, SLOT_MS } from "./edge-record.ts";

export interface Outcomes extends Evidence {
  /** The part of `denied` that got 429. */
  readonly limited: number;
  /** Responses with a 4xx status that is no denial, and handshakes that a client may have failed. */
  readonly rejected: number;
  /** Calls without a reply. The client still waits, or has given up. */
  readonly unanswered: number;
}

export const NO_OUTCOMES: Outcomes = {
  succeeded: 0,
  failed: 0,
  denied: 0,
  limited: 0,
  rejected: 0,
  unanswered: 0,
};

export interface Outage {
  readonly cause: "failing" | "unanswered" | "denied" | "rejected" | "stopped";
  /** The share of the calls with that outcome. */
  readonly share: number;
  /** The length of the decline. 0 for failures. */
  readonly slots: number;
  /** The change of the configuration at the start of the decline. */
  readonly change?: string | undefined;
}

export interface DetectorConfig {
  /** The calls belong to many routes, of which a change may break only one. */
  readonly hasManyRoutes: boolean;
  /** Only a change makes silence an outage, because a pool may stop connecting at any time. */
  readonly mayPause: boolean;
}

export interface SlotContext {
  /** A related change of the configuration that could have begun a decline in this slot. */
  readonly change: string | undefined;
  /** Scanners cause failures here, so these count only in a decline. */
  readonly isExposed: boolean;
  /** True if a waiting client is probably in a blocking read. */
  readonly mayBlock: boolean;
}

/** Failures must be proven to exceed this share, which is twice the tolerated background of 1 %. */
const BACKGROUND: CallCounts = { calls: 10_000, bad: 200 };
const FAILURE_SLOTS = 6;
/** Traffic must have been steady for this long before silence alone is an outage. */
const HISTORY_SLOTS = (10 * MINUTE_MS) / SLOT_MS;
/** Bursty traffic has phases of many slots, so a shorter silence may be one more phase. */
const BURSTY_SILENCE_SLOTS = (3 * MINUTE_MS) / SLOT_MS;
const BASELINE_SLOTS = MINUTE_MS / SLOT_MS;
const BASELINE_SLOTS_MIN = 4;
const DECLINE_SLOTS_MIN = 2;
/** After this many slots, a decline is the new baseline. */
export const DECLINE_SLOTS_MAX = (60 * MINUTE_MS) / SLOT_MS;
/** The least rise of the share of calls without success. */
const RISE = 0.15;
const RISE_OF_ONE_ROUTE = 0.02;
/** Random arrivals leave no gap in which this many calls were expected. */
const MISSING_CALLS_MIN = 14;

interface Decline {
  slots: number;
  /** The latest consecutive slots without a success. */
  silentSlots: number;
  /** The latest consecutive slots with calls, and those without any. */
  busySlots: number;
  emptySlots: number;
  sum: Outcomes;
  change?: string | undefined;
  slotsBeforeChange: number;
  outage?: Outage | undefined;
}

export class OutageDetector {
  readonly #config: DetectorConfig;
  /** The successes of each slot before the decline, oldest first. */
  #history: number[] = [];
  /** The last slots before the decline. */
  #baseline: Outcomes[] = [];
  /** The last slots with successes or failures, newest first. */
  #attempts: Outcomes[] = [];
  #idleSlots = 0;
  #previousIdleSlots = 0;
  #decline: Decline | undefined;

  constructor(config: DetectorConfig) {
    this.#config = config;
  }

  get outage(): Outage | undefined {
    return this.#findFailures() ?? this.#decline?.outage;
  }

  add(slot: Outcomes, context: SlotContext): void {
    if (!context.isExposed) this.#addAttempts(slot);
    const change = this.#decline?.change ?? context.change;
    const rise = this.#config.hasManyRoutes && change !== undefined ? RISE_OF_ONE_ROUTE : RISE;
    // The last slot may already hold the start of the decline.
    const usual = this.#baseline.slice(0, -1).reduce(addOutcomes, NO_OUTCOMES);
    const isDeclining = slot.succeeded === 0 || badShare(slot) >= badShare(usual) + rise;
    if (!isDeclining || this.#baseline.length < BASELINE_SLOTS_MIN) {
      this.#endDecline();
      this.#learn(slot);
      return;
    }
    this.#decline ??= {
      slots: 0,
      silentSlots: 0,
      busySlots: 0,
      emptySlots: 0,
      sum: NO_OUTCOMES,
      slotsBeforeChange: 0,
    };
    const decline = this.#decline;
    // A change did not cause an outage that preceded it.
    if (decline.outage === undefined) decline.change = change;
    extend(decline, slot);
    decline.outage = this.#evaluate(decline, usual, rise, context);
    // A pool that has recovered dials no more, so no good slot would end its decline.
    const isOver =
      this.#config.mayPause &&
      decline.emptySlots > DECLINE_SLOTS_MIN &&
      decline.outage !== undefined &&
      decline.outage.cause !== "stopped";
    const isFirstPause = slot.succeeded === 0 && this.#hasNeverPaused;
    const undecidedSlotsMax = BASELINE_SLOTS + (isFirstPause ? BURSTY_SILENCE_SLOTS : 0);
    if (isOver || decline.slots >= DECLINE_SLOTS_MAX) this.forget();
    else if (decline.outage === undefined && decline.slots >= undecidedSlotsMax) this.#endDecline();
  }

  /** Accepts the end of the earlier traffic. */
  forget(): void {
    this.#history = [];
    this.#baseline = [];
    this.#decline = undefined;
  }

  #learn(slot: Outcomes): void {
    if (this.#history.length === 0 && slot.succeeded === 0) return;
    if (this.#history.push(slot.succeeded) > HISTORY_SLOTS) this.#history.shift();
    if (this.#baseline.push(slot) > BASELINE_SLOTS) this.#baseline.shift();
  }

  /** A decline without an outage is usual for this traffic. */
  #endDecline(): void {
    const decline = this.#decline;
    this.#decline = undefined;
    if (decline === undefined || decline.outage !== undefined) return;
    const mean = mapOutcomes((name) => decline.sum[name] / decline.slots);
    for (let i = 0; i < decline.slots; i++) this.#learn(mean);
  }

  #addAttempts(slot: Outcomes): void {
    if (slot.succeeded + slot.failed === 0) {
      this.#idleSlots++;
      return;
    }
    const wasFailing = this.#attempts[0]?.succeeded === 0;
    this.#attempts = [slot, ...this.#attempts].slice(0, FAILURE_SLOTS);
    // One report fills two slots, so the second must not erase the gap before the first.
    this.#previousIdleSlots = wasFailing ? this.#idleSlots || this.#previousIdleSlots / 2 : 0;
    this.#idleSlots = 0;
  }

  /** Failures last until a good slot, or until the client's next call is overdue. */
  #findFailures(): Outage | undefined {
    // A pool that has reconnected dials no more, so its last slot has both outcomes.
    const gap = this.#attempts[0]?.succeeded === 0 ? this.#previousIdleSlots : 0;
    const isOverdue = this.#idleSlots > Math.min(BASELINE_SLOTS, 1 + 3 * gap);
    if (isOverdue) return undefined;
    let sum = NO_OUTCOMES;
    for (const slot of this.#attempts) {
      sum = addOutcomes(sum, slot);
      const succeeded = sum.succeeded + sum.rejected;
      if (healthOf({ ...sum, succeeded }) !== "failing") return undefined;
      const calls = succeeded + sum.failed;
      if (compareSamples(BACKGROUND, { calls, bad: sum.failed }) === "worse")
        return { cause: "failing", share: sum.failed / calls, slots: 0 };
    }
    return undefined;
  }

  #evaluate(
    decline: Decline,
    usual: Outcomes,
    rise: number,
    { mayBlock }: SlotContext,
  ): Outage | undefined {
    const { slots, silentSlots, sum, change } = decline;
    if (slots < DECLINE_SLOTS_MIN || !isSteady(activityOf(this.#history.slice(-BASELINE_SLOTS))))
      return undefined;
    const outage = (cause: Outage["cause"], count: number): Outage => ({
      cause,
      share: count / callsOf(sum),
      slots,
      change,
    });
    const usualSlots = this.#baseline.length - 1;
    const isSilent = silentSlots >= DECLINE_SLOTS_MIN;
    const lost = (usual.succeeded / usualSlots) * slots - sum.succeeded;
    // The successes of one route are too few to miss, so its bad calls must outlast a single burst.
    const isOfOneRoute = rise < RISE && decline.busySlots > DECLINE_SLOTS_MIN;
    // A scanner adds bad calls, but takes no successes away. When the other clients leave, its
    // share rises, but not its rate.
    const hasReplaced = (name: keyof Outcomes): boolean =>
      (isOfOneRoute || lost >= RISE * sum.succeeded) &&
      sum[name] / slots > (1.5 * usual[name]) / usualSlots &&
      compareSamples(
        { calls: callsOf(usual), bad: usual[name] },
        { calls: callsOf(sum), bad: sum[name] },
        { ...DEFAULT_CRITERIA, tolerance: isOfOneRoute ? rise : RISE },
      ) === "worse";
    // A pool has few connections, and UDP has no count of calls. Waits alone prove those outages.
    const isWaiting = isSilent && sum.unanswered >= DECLINE_SLOTS_MIN && usual.unanswered === 0;
    if (!mayBlock && (isWaiting || hasReplaced("unanswered")))
      return outage("unanswered", sum.unanswered);
    const outcome = (["failed", "denied", "rejected"] as const).find(hasReplaced);
    if (
      outcome !== undefined &&
      (change !== undefined || (isSilent && this.#keepsCalling(decline)))
    )
      return outage(outcome === "failed" ? "failing" : outcome, sum[outcome]);
    return isSilent && this.#hasStopped(decline, lost) ? outage("stopped", 0) : undefined;
  }

  /** False for a scan during a pause of the clients, and for a quota that has run out. */
  #keepsCalling({ slots, busySlots, sum, outage }: Decline): boolean {
    // A single burst can fill two slots.
    const isContinuous = busySlots === slots && slots > DECLINE_SLOTS_MIN;
    return (
      outage !== undefined || (isContinuous && sum.limited === 0 && !this.#history.includes(0))
    );
  }

  get #hasNeverPaused(): boolean {
    return (
      !this.#config.mayPause &&
      this.#history.length === HISTORY_SLOTS &&
      this.#history.every((count) => count > 0)
    );
  }

  #hasStopped({ silentSlots, change, slotsBeforeChange }: Decline, lost: number): boolean {
    const activity = activityOf(this.#history);
    // A report is spread over two slots, so two single calls can fill the shortest baseline.
    if (activity.active <= BASELINE_SLOTS_MIN) return false;
    if (this.#config.mayPause && activity.intervals < BASELINE_SLOTS) return false;
    // For the same reason, N empty slots mean N + 1 empty reports.
    const reports = silentSlots + 1;
    const hadEnded = hasVanished(activity, slotsBeforeChange + 1, CONFIDENCE.possible);
    if (change !== undefined && !hadEnded)
      return hasVanished(activity, reports, CONFIDENCE.possible);
    return (
      this.#hasNeverPaused &&
      (silentSlots >= BURSTY_SILENCE_SLOTS || !isBursty(this.#history)) &&
      (lost / silentSlots) * reports >= MISSING_CALLS_MIN &&
      hasVanished(activity, reports, CONFIDENCE.certain)
    );
  }
}

function extend(decline: Decline, slot: Outcomes): void {
  const isEmpty = callsOf(slot) === 0;
  decline.slots++;
  decline.silentSlots = slot.succeeded > 0 ? 0 : decline.silentSlots + 1;
  decline.busySlots = isEmpty ? 0 : decline.busySlots + 1;
  decline.emptySlots = isEmpty ? decline.emptySlots + 1 : 0;
  if (decline.change === undefined) decline.slotsBeforeChange++;
  // Once the clients have given up, only their silence remains.
  decline.sum = decline.emptySlots > BASELINE_SLOTS ? NO_OUTCOMES : addOutcomes(decline.sum, slot);
}

/** A slot is active with more than `successesMin`. */
const activityOf = (successes: readonly number[], successesMin = 0): Activity => ({
  intervals: successes.length,
  active: successes.filter((count) => count > successesMin).length,
});

/** True if the rate was below a third of its mean in over 5 % of the slots. */
function isBursty(successes: readonly number[]): boolean {
  const mean = successes.reduce((sum, count) => sum + count, 0) / successes.length;
  return activityOf(successes, mean / 3).active < 0.95 * successes.length;
}

const callsOf = ({ succeeded, failed, denied, rejected, unanswered }: Outcomes): number =>
  succeeded + failed + denied + rejected + unanswered;

const badShare = (outcomes: Outcomes): number => 1 - outcomes.succeeded / callsOf(outcomes);

const mapOutcomes = (count: (name: keyof Outcomes) => number): Outcomes => ({
  succeeded: count("succeeded"),
  failed: count("failed"),
  denied: count("denied"),
  limited: count("limited"),
  rejected: count("rejected"),
  unanswered: count("unanswered"),
});

const addOutcomes = (a: Outcomes, b: Outcomes): Outcomes => ({
  succeeded: a.succeeded + b.succeeded,
  failed: a.failed + b.failed,
  denied: a.denied + b.denied,
  limited: a.limited + b.limited,
  rejected: a.rejected + b.rejected,
  unanswered: a.unanswered + b.unanswered,
});
