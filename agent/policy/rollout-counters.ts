// An agent's counts of each rollout, in slots that all its threads share: the data path writes them, the main thread reports them to the server.
import type { Slots } from "../base/slots.ts";
import { GROUP_SIZE, type Group } from "./canary-analysis.ts";
import type { Rollout } from "./routing.ts";

/** Positions in Rollout.slots. */
export const COUNTER = {
  /** 1: this agent sends nothing to the new version any more. */
  stopped: 0,
  /** Requests that the new version has not begun to answer. */
  waiting: 1,
  /** The same of the old version. */
  waitingBefore: 2,
  /** Requests that the new version has answered. */
  responded: 3,
  before: 4,
  now: 4 + GROUP_SIZE,
  /** Both groups, as they were when the guard last began anew. */
  base: 4 + 2 * GROUP_SIZE,
} as const;
export const ROLLOUT_COUNTERS = COUNTER.base + 2 * GROUP_SIZE;

export interface RolloutCounts {
  readonly isStopped: boolean;
  readonly before: Group;
  readonly now: Group;
}

/** Since the step began on this host. */
export function countsOf({ slots: indices }: Rollout, slots: Slots): RolloutCounts {
  const read = (from: number): number[] =>
    indices.slice(from, from + GROUP_SIZE).map((slot) => slots.read(slot));
  return {
    isStopped: slots.read(indices[COUNTER.stopped] ?? 0) !== 0,
    before: read(COUNTER.before),
    now: read(COUNTER.now),
  };
}
