// Follows one sequence of calls, such as an edge's requests or its new connections. It adds one slot
// of SLOT_MS at a time to their history, and applies the rules. Pure.
import { MINUTE_MS, SLOT_MS } from "#registry/traffic/edge-record.ts";
import {
  BASELINE_SLOTS,
  BASELINE_SLOTS_MIN,
  callsOf,
  DECLINE_SLOTS_MIN,
  type Decline,
  OutageHistory,
  type Outcomes,
} from "./outage-history.ts";
import {
  BURSTY_SILENCE_SLOTS,
  evaluateDecline,
  failing,
  type Outage,
  RISE,
  stillFailing,
} from "./outage-rules.ts";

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
  /** True if more clients than usual wait for a response. */
  readonly isWaiting: boolean;
}

/** After this many slots, a decline is the new baseline. */
export const DECLINE_SLOTS_MAX = (60 * MINUTE_MS) / SLOT_MS;
const RISE_OF_ONE_ROUTE = 0.02;

export class OutageDetector {
  readonly #config: DetectorConfig;
  readonly #history = new OutageHistory();
  /** The outage that the current decline is. */
  #outage: Outage | undefined;
  #failures: Outage | undefined;

  constructor(config: DetectorConfig) {
    this.#config = config;
  }

  get outage(): Outage | undefined {
    return this.#failures ?? this.#outage;
  }

  add(slot: Outcomes, { change, isExposed, ...signs }: SlotContext): void {
    const history = this.#history;
    const { hasManyRoutes, mayPause } = this.#config;
    if (!isExposed) history.addAttempts(slot);
    this.#failures = failing(history) ?? (this.#failures && stillFailing(history));
    const hasChange = (history.decline?.change ?? change) !== undefined;
    const rise = hasManyRoutes && hasChange ? RISE_OF_ONE_ROUTE : RISE;
    const isDeclining = slot.succeeded === 0 || badShare(slot) >= badShare(history.usual) + rise;
    const wasOutage = this.#outage !== undefined;
    if (!isDeclining || history.baseline.length < BASELINE_SLOTS_MIN) {
      this.#outage = undefined;
      history.endDecline();
      history.addUsual(slot);
      return;
    }
    // A change did not cause an outage that preceded it.
    const decline = history.addDeclining(slot, wasOutage ? undefined : change);
    this.#outage = evaluateDecline({ history, decline, wasOutage, rise, mayPause, ...signs });
    decline.hasBeenOutage ||= this.#outage !== undefined;
    this.#endIfDue(decline, slot);
  }

  #endIfDue({ slots, emptySlots }: Decline, slot: Outcomes): void {
    const { mayPause } = this.#config;
    const cause = this.#outage?.cause;
    // A pool that has recovered dials no more, so no good slot would end its decline.
    const isOver = mayPause && emptySlots > DECLINE_SLOTS_MIN && (cause ?? "stopped") !== "stopped";
    const isFirstPause = slot.succeeded === 0 && !mayPause && this.#history.hasNeverPaused;
    const undecidedSlotsMax = BASELINE_SLOTS + (isFirstPause ? BURSTY_SILENCE_SLOTS : 0);
    if (isOver || slots >= DECLINE_SLOTS_MAX) this.forget();
    else if (cause === undefined && slots >= undecidedSlotsMax) this.#history.endDecline();
  }

  /** Accepts the end of the earlier traffic. */
  forget(): void {
    this.#history.forget();
    this.#outage = undefined;
  }
}

const badShare = (outcomes: Outcomes): number => 1 - outcomes.succeeded / callsOf(outcomes);
