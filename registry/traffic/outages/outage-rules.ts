// The rules that find an outage in a history (docs/design/telemetry.md). Pure.
//
// Failures need no baseline. Every other sign also occurs in healthy traffic, so it counts only in
// a decline.
import {
  type CallCounts,
  compareSamples,
  DEFAULT_CRITERIA,
} from "#agent/contracts/health/compare-samples.ts";
import { healthOf } from "#agent/contracts/health/health.ts";
import {
  type Activity,
  evaluateSilence,
  isSteady,
  SENSITIVITY,
} from "#agent/contracts/health/vanished-traffic.ts";
import { MINUTE_MS, SLOT_MS } from "#registry/traffic/edge-record.ts";
import {
  addOutcomes,
  BASELINE_SLOTS,
  BASELINE_SLOTS_MIN,
  callsOf,
  DECLINE_SLOTS_MIN,
  type Decline,
  NO_OUTCOMES,
  type OutageHistory,
  type Outcomes,
} from "./outage-history.ts";
import { canStopTraffic } from "./recent-changes.ts";

export interface Outage {
  readonly cause: "failing" | "unanswered" | "denied" | "rejected" | "churning" | "stopped";
  /** The calls with that outcome, and all calls, in `slots`. */
  readonly bad: number;
  readonly calls: number;
  /** The length of the decline, or the last slots with failures. */
  readonly slots: number;
  /** The change of the configuration at the start of the decline. */
  readonly change?: string | undefined;
}

/** The least rise of the share of calls without success. */
export const RISE = 0.15;
/** Bursty traffic has phases of many slots, so a shorter silence may be one more phase. */
export const BURSTY_SILENCE_SLOTS = (3 * MINUTE_MS) / SLOT_MS;
/** Failures must be proven to exceed this share, which is twice the tolerated background of 1 %. */
const BACKGROUND: CallCounts = { calls: 10_000, bad: 200 };
const LUCK_MIN = 0.02;
/** Random arrivals leave no gap in which this many calls were expected. */
const MISSING_CALLS_MIN = 14;

/** Failures last until a good slot, or until the client's next call is overdue. */
export function failing({
  attempts,
  idleSlots,
  previousIdleSlots,
}: OutageHistory): Outage | undefined {
  if (idleSlots > Math.min(BASELINE_SLOTS, 1 + 3 * previousIdleSlots)) return undefined;
  let sum = NO_OUTCOMES;
  for (const slot of attempts) {
    sum = addOutcomes(sum, slot);
    const succeeded = sum.succeeded + sum.rejected;
    if (healthOf({ ...sum, succeeded }) !== "failing") return undefined;
    const calls = succeeded + sum.failed;
    if (compareSamples(BACKGROUND, { calls, bad: sum.failed }) === "worse")
      return failuresIn(attempts, attempts.indexOf(slot) + 1);
  }
  return undefined;
}

/** While a small share of few calls fails, some slots are good by chance. They end no outage. */
export function stillFailing({ attempts, idleSlots }: OutageHistory): Outage | undefined {
  const sum = attempts.reduce(addOutcomes, NO_OUTCOMES);
  const lastBad = attempts.findIndex(({ failed }) => failed > 0);
  if (idleSlots > 0 || healthOf(sum) !== "failing") return undefined;
  const good = attempts.slice(0, lastBad).reduce(addOutcomes, NO_OUTCOMES).succeeded;
  const { succeeded, failed } = attempts.slice(lastBad).reduce(addOutcomes, NO_OUTCOMES);
  if (failed >= succeeded || (succeeded / (succeeded + failed)) ** good <= LUCK_MIN)
    return undefined;
  return { cause: "failing", bad: sum.failed, calls: callsOf(sum), slots: attempts.length };
}

/** Counts the slots that prove the outage, and the failing slots before them. */
function failuresIn(attempts: readonly Outcomes[], provingSlots: number): Outage {
  const end = attempts.findIndex((slot, at) => at >= provingSlots && healthOf(slot) !== "failing");
  const slots = attempts.slice(0, end < 0 ? undefined : end);
  const sum = slots.reduce(addOutcomes);
  return { cause: "failing", bad: sum.failed, calls: callsOf(sum), slots: slots.length };
}

export interface DeclineFacts {
  readonly history: OutageHistory;
  readonly decline: Decline;
  /** True if the decline was an outage in the previous slot. */
  readonly wasOutage: boolean;
  /** Less than RISE if a change may have broken one of many routes. */
  readonly rise: number;
  /** See DetectorConfig and SlotContext. */
  readonly mayPause: boolean;
  readonly mayBlock: boolean;
  readonly isWaiting: boolean;
}

/** Applies the rules for a decline, the most specific first. */
export function evaluateDecline(facts: DeclineFacts): Outage | undefined {
  const { slots, sum, change } = facts.decline;
  const activity = activityOf(facts.history.successes.slice(-BASELINE_SLOTS));
  if (slots < DECLINE_SLOTS_MIN || !isSteady(activity)) return undefined;
  const found = unanswered(facts) ?? replaced(facts) ?? churning(facts) ?? stopped(facts);
  return found && { cause: found.cause, bad: found.calls, calls: callsOf(sum), slots, change };
}

type Rule = (facts: DeclineFacts) => { cause: Outage["cause"]; calls: number } | undefined;

const unanswered: Rule = (facts) => {
  const { history, decline, mayBlock } = facts;
  const calls = decline.sum.unanswered;
  // A pool has few connections, and UDP has no count of calls. Waits alone prove those outages.
  const hasOnlyWaits =
    isSilent(decline) && calls >= DECLINE_SLOTS_MIN && history.usual.unanswered === 0;
  const isOutage = !mayBlock && (hasOnlyWaits || hasReplacedSuccesses(facts, "unanswered"));
  return isOutage ? { cause: "unanswered", calls } : undefined;
};

const replaced: Rule = (facts) => {
  const outcome = (["failed", "denied", "rejected"] as const).find((name) =>
    hasReplacedSuccesses(facts, name),
  );
  if (outcome === undefined || !hasSecondSign(facts)) return undefined;
  return { cause: outcome === "failed" ? "failing" : outcome, calls: facts.decline.sum[outcome] };
};

const churning: Rule = (facts) =>
  hasReplacedSuccesses(facts, "churned") && hasSecondSign(facts)
    ? { cause: "churning", calls: facts.decline.sum.churned }
    : undefined;

const stopped: Rule = (facts) =>
  isSilent(facts.decline) && hasStopped(facts) ? { cause: "stopped", calls: 0 } : undefined;

const isSilent = ({ silentSlots }: Decline): boolean => silentSlots >= DECLINE_SLOTS_MIN;

const lostSuccesses = ({ history, decline }: DeclineFacts): number =>
  (history.usual.succeeded / (history.baseline.length - 1)) * decline.slots - decline.sum.succeeded;

function hasReplacedSuccesses(facts: DeclineFacts, name: keyof Outcomes): boolean {
  const { usual, baseline } = facts.history;
  const { slots, busySlots, sum } = facts.decline;
  // The successes of one route are too few to miss, so its bad calls must outlast a single burst.
  const isOfOneRoute = facts.rise < RISE && busySlots > DECLINE_SLOTS_MIN;
  // A scanner adds bad calls, but takes no successes away. When the other clients leave, its
  // share rises, but not its rate.
  return (
    (isOfOneRoute || lostSuccesses(facts) >= RISE * sum.succeeded) &&
    sum[name] / slots > (1.5 * usual[name]) / (baseline.length - 1) &&
    compareSamples(
      { calls: callsOf(usual), bad: usual[name] },
      { calls: callsOf(sum), bad: sum[name] },
      { ...DEFAULT_CRITERIA, tolerance: isOfOneRoute ? facts.rise : RISE },
    ) === "worse"
  );
}

/**
 * A related change, or clients that keep calling without a success. False for a scan during a pause
 * of the clients, and for a quota that has run out.
 */
function hasSecondSign({ history, decline, wasOutage }: DeclineFacts): boolean {
  const { slots, busySlots, sum, change } = decline;
  // A single burst can fill two slots.
  const isContinuous = busySlots === slots && slots > DECLINE_SLOTS_MIN;
  // The first slot of a decline may still have some of the usual 429s.
  const isLimited = sum.limited > RISE * callsOf(sum);
  const keepsCalling = isContinuous && !isLimited && !history.successes.includes(0);
  return change !== undefined || (isSilent(decline) && (wasOutage || keepsCalling));
}

/** Any client may stop calling. Silence is an outage only after a change, or while the clients wait. */
function hasStopped(facts: DeclineFacts): boolean {
  const { history, decline, mayPause, isWaiting } = facts;
  const { silentSlots, change, slotsBeforeChange } = decline;
  const activity = activityOf(history.successes);
  // A report is spread over two slots, so two single calls can fill the shortest baseline.
  if (activity.active <= BASELINE_SLOTS_MIN) return false;
  if (mayPause && activity.intervals < BASELINE_SLOTS) return false;
  // For the same reason, N empty slots mean N + 1 empty reports.
  const reports = silentSlots + 1;
  const sample = { baseline: activity, silent: reports, lead: slotsBeforeChange + 1 };
  const verdict = evaluateSilence(sample, SENSITIVITY.incident);
  if (canStopTraffic(change) && verdict !== "unrelated") return verdict === "vanished";
  return (
    isWaiting &&
    !mayPause &&
    history.hasNeverPaused &&
    (silentSlots >= BURSTY_SILENCE_SLOTS || !isBursty(history.successes)) &&
    (lostSuccesses(facts) / silentSlots) * reports >= MISSING_CALLS_MIN
  );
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
