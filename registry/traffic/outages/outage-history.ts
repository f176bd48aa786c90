// The recent outcomes of one sequence of calls, slot by slot. outage-rules.ts reads them. Pure.
//
// A decline is a run of slots in which steady successes have stopped, or turned into other outcomes.
import type { Evidence } from "#agent/contracts/health/health.ts";
import { MINUTE_MS, SLOT_MS } from "#registry/traffic/edge-record.ts";

export interface Outcomes extends Evidence {
  /** The part of `denied` that got 429. */
  readonly limited: number;
  /** Responses with a 4xx status that is no denial, and handshakes that a client may have failed. */
  readonly rejected: number;
  /** Calls without a reply. The client still waits, or has given up. */
  readonly unanswered: number;
  /** Replies after which a pool reconnects (pool-churn.ts). */
  readonly churned: number;
}

export const NO_OUTCOMES = mapOutcomes(() => 0);

export const BASELINE_SLOTS = MINUTE_MS / SLOT_MS;
export const BASELINE_SLOTS_MIN = 4;
export const DECLINE_SLOTS_MIN = 2;
/** Traffic must have been steady for this long before silence without a change is an outage. */
const HISTORY_SLOTS = (10 * MINUTE_MS) / SLOT_MS;
const FAILURE_SLOTS = 6;

export interface Decline {
  slots: number;
  /** The latest consecutive slots without a success. */
  silentSlots: number;
  /** The latest consecutive slots with calls, and those without any. */
  busySlots: number;
  emptySlots: number;
  sum: Outcomes;
  /** The change of the configuration at its start. */
  change?: string | undefined;
  slotsBeforeChange: number;
  /** In any slot. The slot of the recovery has successes too, and is no outage by itself. */
  hasBeenOutage: boolean;
}

export class OutageHistory {
  /** The successes of each slot before the decline, oldest first. */
  successes: number[] = [];
  /** The last slots before the decline. */
  baseline: Outcomes[] = [];
  decline: Decline | undefined;
  /** The last slots with successes or failures, newest first. */
  attempts: Outcomes[] = [];
  /** The slots since the newest of `attempts`, and the gap before it if the calls were failing. */
  idleSlots = 0;
  previousIdleSlots = 0;

  /** Omits the baseline's last slot, which may already hold the start of the decline. */
  get usual(): Outcomes {
    return this.baseline.slice(0, -1).reduce(addOutcomes, NO_OUTCOMES);
  }

  get hasNeverPaused(): boolean {
    return this.successes.length === HISTORY_SLOTS && this.successes.every((count) => count > 0);
  }

  addAttempts(slot: Outcomes): void {
    if (slot.succeeded + slot.failed === 0) {
      this.idleSlots++;
      return;
    }
    const wasFailing = this.attempts[0]?.succeeded === 0;
    this.attempts = [slot, ...this.attempts].slice(0, FAILURE_SLOTS);
    // One report fills two slots, so the second must not erase the gap before the first.
    this.previousIdleSlots = wasFailing ? this.idleSlots || this.previousIdleSlots / 2 : 0;
    this.idleSlots = 0;
  }

  addUsual(slot: Outcomes): void {
    if (this.successes.length === 0 && slot.succeeded === 0) return;
    if (this.successes.push(slot.succeeded) > HISTORY_SLOTS) this.successes.shift();
    if (this.baseline.push(slot) > BASELINE_SLOTS) this.baseline.shift();
  }

  /** Begins a decline if there is none. */
  addDeclining(slot: Outcomes, change: string | undefined): Decline {
    this.decline ??= {
      slots: 0,
      silentSlots: 0,
      busySlots: 0,
      emptySlots: 0,
      sum: NO_OUTCOMES,
      slotsBeforeChange: 0,
      hasBeenOutage: false,
    };
    const { decline } = this;
    const isEmpty = callsOf(slot) === 0;
    decline.change ??= change;
    decline.slots++;
    decline.silentSlots = slot.succeeded > 0 ? 0 : decline.silentSlots + 1;
    decline.busySlots = isEmpty ? 0 : decline.busySlots + 1;
    decline.emptySlots = isEmpty ? decline.emptySlots + 1 : 0;
    if (decline.change === undefined) decline.slotsBeforeChange++;
    // Once the clients have given up, only their silence remains.
    decline.sum =
      decline.emptySlots > BASELINE_SLOTS ? NO_OUTCOMES : addOutcomes(decline.sum, slot);
    return decline;
  }

  /** A decline without an outage is usual for this traffic. */
  endDecline(): void {
    const { decline } = this;
    this.decline = undefined;
    if (decline === undefined || decline.hasBeenOutage) return;
    const mean = mapOutcomes((name) => decline.sum[name] / decline.slots);
    for (let i = 0; i < decline.slots; i++) this.addUsual(mean);
  }

  /** Accepts the end of the earlier traffic. */
  forget(): void {
    this.successes = [];
    this.baseline = [];
    this.decline = undefined;
  }
}

export const callsOf = (counts: Outcomes): number =>
  counts.succeeded +
  counts.failed +
  counts.denied +
  counts.rejected +
  counts.unanswered +
  counts.churned;

export const addOutcomes = (a: Outcomes, b: Outcomes): Outcomes =>
  mapOutcomes((name) => a[name] + b[name]);

function mapOutcomes(count: (name: keyof Outcomes) => number): Outcomes {
  return {
    succeeded: count("succeeded"),
    failed: count("failed"),
    denied: count("denied"),
    limited: count("limited"),
    rejected: count("rejected"),
    unanswered: count("unanswered"),
    churned: count("churned"),
  };
}
