// The agent's local circuit breaker for a rollout. It stops sending to a new version that performs
// worse than the old one, before the server can notice. Threads share the counts, so they stop
// together. Only a later step of the rollout lets requests through again.

import type { Slots } from "#agent/base/slots.ts";
import { type Outcome, weightOf } from "#agent/contracts/health/call-outcome.ts";
import {
  evaluateNewVersion,
  FAILED,
  GROUP_SIZE,
  latencyIndex,
  REFUSED,
  requestsOf,
} from "#agent/policy/rollout-analysis.ts";
import { COUNTER } from "#agent/policy/rollout-counters.ts";
import type { Rollout } from "#agent/policy/routing.ts";

/**
 * A version that never responds cannot be evaluated by its responses. Its pending requests are
 * therefore limited to this many, plus WAITING_TIMES its share of the old version's pending
 * requests.
 */
const WAITING_MAX = 20;
const WAITING_TIMES = 3;
/** The first responses of each step count as fast, because programs are slow after they start. */
const COLD_RESPONSES = 20;
/**
 * The counts restart after this many requests, so that days of good results cannot hide a new
 * failure.
 */
const WINDOW_REQUESTS = 2_000;

export class RolloutGuard {
  readonly percent: number;
  readonly name: string;
  readonly cookie: string | undefined;
  readonly before: VersionCount;
  readonly now: VersionCount;
  readonly #counterSlots: readonly number[];
  readonly #slots: Slots;
  readonly #groups = [new Array<number>(GROUP_SIZE), new Array<number>(GROUP_SIZE)] as const;

  constructor(rollout: Rollout, slots: Slots) {
    this.name = rollout.name;
    this.percent = rollout.percent;
    this.cookie = rollout.cookie;
    this.#counterSlots = rollout.slots;
    this.#slots = slots;
    this.before = new VersionCount(this, false);
    this.now = new VersionCount(this, true);
  }

  /** Whether the new version may get another request. */
  get isOpen(): boolean {
    if (this.read(COUNTER.stopped) !== 0) return false;
    const share = this.percent / (100 - this.percent);
    const usual = WAITING_TIMES * share * Math.max(0, this.read(COUNTER.waitingBefore));
    return this.read(COUNTER.waiting) < WAITING_MAX + usual;
  }

  read(counter: number): number {
    return this.#slots.read(this.#counterSlots[counter] ?? 0);
  }

  /** Returns the new count. */
  add(counter: number): number {
    return this.#slots.add(this.#counterSlots[counter] ?? 0, 1);
  }

  /** Adjusts a count of pending requests, which is released if the thread dies. */
  wait(counter: number, delta: 1 | -1): void {
    this.#slots.hold(this.#counterSlots[counter] ?? 0, delta);
  }

  evaluate(): void {
    const [before, now] = this.#groups;
    for (let i = 0; i < GROUP_SIZE; i++) {
      before[i] = this.#since(COUNTER.before, i);
      now[i] = this.#since(COUNTER.now, i);
    }
    if (evaluateNewVersion(before, now, 0).is === "roll_back") this.#write(COUNTER.stopped, 1);
    else if (requestsOf(now) >= WINDOW_REQUESTS) this.#resetWindow();
  }

  #since(group: number, i: number): number {
    const base = COUNTER.base + group - COUNTER.before + i;
    return Math.max(0, (this.read(group + i) - this.read(base)) | 0);
  }

  #resetWindow(): void {
    for (let i = 0; i < 2 * GROUP_SIZE; i++)
      this.#write(COUNTER.base + i, this.read(COUNTER.before + i));
  }

  #write(counter: number, value: number): void {
    this.#slots.write(this.#counterSlots[counter] ?? 0, value);
  }
}

/** Outcomes of one version's requests. */
export class VersionCount {
  readonly #guard: RolloutGuard;
  readonly #isNew: boolean;
  readonly #group: number;
  readonly #waiting: number;

  constructor(guard: RolloutGuard, isNew: boolean) {
    this.#guard = guard;
    this.#isNew = isNew;
    this.#group = isNew ? COUNTER.now : COUNTER.before;
    this.#waiting = isNew ? COUNTER.waiting : COUNTER.waitingBefore;
  }

  sent(): void {
    this.#guard.wait(this.#waiting, 1);
  }

  /** Call when the response begins, or the request is abandoned. */
  responded(ms: number): void {
    const isCold = this.#isNew && this.#guard.add(COUNTER.responded) <= COLD_RESPONSES;
    this.#guard.add(this.#group + latencyIndex(isCold ? 0 : ms));
    this.#guard.wait(this.#waiting, -1);
  }

  /** Call after responded(): once, or again if an abandoned request fails. */
  ended(outcome: Outcome): void {
    const weight = weightOf(outcome, "rollout");
    if (weight !== "success") this.#guard.add(this.#group + (weight === "harm" ? FAILED : REFUSED));
    if (this.#isNew) this.#guard.evaluate();
  }
}
