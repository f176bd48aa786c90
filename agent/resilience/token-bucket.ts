// A lock-free token bucket shared by all threads of the agent. Two slots hold the amount in use and
// the time of the last refill. A zeroed bucket is full, so it needs no setup, and a long unused one
// holds no state.
import { assert } from "#agent/base/assert.ts";
import type { Slots } from "#agent/base/slots.ts";

/**
 * A rate in integer parts of a token, so that 32-bit arithmetic is exact. Every `stepMs` refills
 * `gain` parts, and a token costs `cost` parts.
 */
export interface Rate {
  readonly gain: number;
  readonly stepMs: number;
  readonly cost: number;
  readonly capacity: number;
}

const PARTS_MAX = 2 ** 30;
/** If a rate has no exact representation, this many parts per step make it accurate to 0.1 %. */
const PARTS_A_STEP = 1_000;
/**
 * Threads read the clock at different moments. A reading up to this much before the last refill
 * means that no time has passed.
 */
const CLOCK_SKEW_MS = 60_000;

/** `burst` at most 1,000,000. */
export function rateOf(requests: number, perMs: number, burst: number): Rate {
  const shared = gcd(requests, perMs);
  const exact = perMs / shared;
  if (burst * exact <= PARTS_MAX) {
    return { gain: requests / shared, stepMs: 1, cost: exact, capacity: burst * exact };
  }
  const cost = Math.floor(PARTS_MAX / burst);
  const stepMs = Math.max(1, Math.ceil((PARTS_A_STEP * perMs) / (cost * requests)));
  const gain = Math.round((cost * requests * stepMs) / perMs);
  return { gain, stepMs, cost, capacity: burst * cost };
}

const gcd = (a: number, b: number): number => (b === 0 ? a : gcd(b, a % b));

/**
 * Takes a token from the bucket at slots `at` and `at + 1`. Returns 0, or the milliseconds until
 * one may be available.
 */
export function takeToken(slots: Slots, at: number, rate: Rate, nowMs: number): number {
  assert(rate.capacity <= PARTS_MAX, "a bucket's parts fit its 32-bit slot");
  refill(slots, at, rate, nowMs);
  for (;;) {
    const used = slots.read(at);
    const over = used + rate.cost - rate.capacity;
    if (over > 0) return Math.ceil(over / rate.gain) * rate.stepMs;
    if (slots.exchange(at, used, used + rate.cost) === used) return 0;
  }
}

/** Returns a token from takeToken(), when another bucket rejected the request. */
export function returnToken(slots: Slots, at: number, rate: Rate): void {
  release(slots, at, rate.cost);
}

/** Whole tokens in the bucket at the last takeToken(). */
export const tokensLeft = (slots: Slots, at: number, rate: Rate): number =>
  Math.floor((rate.capacity - slots.read(at)) / rate.cost);

/** Milliseconds until the bucket is full again, if no more tokens are taken. */
export const msUntilFull = (slots: Slots, at: number, rate: Rate): number =>
  Math.ceil(slots.read(at) / rate.gain) * rate.stepMs;

/**
 * The thread that advances the refill time also releases the refilled parts. Between these two
 * steps another thread may wrongly deny a token, but never wrongly grant one.
 */
function refill(slots: Slots, at: number, { gain, stepMs }: Rate, nowMs: number): void {
  const last = slots.read(at + 1);
  const now = Math.floor(nowMs) | 0;
  const passedMs = (now - last) | 0;
  if (passedMs < stepMs && passedMs > -CLOCK_SKEW_MS) return;
  if (passedMs < 0) {
    // The 32-bit time wrapped, so more time has passed than any bucket needs to fill.
    if (slots.exchange(at + 1, last, now) === last) slots.write(at, 0);
    return;
  }
  const steps = Math.floor(passedMs / stepMs);
  if (slots.exchange(at + 1, last, (last + steps * stepMs) | 0) === last) {
    release(slots, at, steps * gain);
  }
}

function release(slots: Slots, at: number, parts: number): void {
  for (;;) {
    const used = slots.read(at);
    if (used === 0 || slots.exchange(at, used, Math.max(0, used - parts)) === used) return;
  }
}
