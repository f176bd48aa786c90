// Layout of an agent's rollout counters, in slots that all its threads share. The data path writes
// them, and the main thread reports them to the server.
import type { Slots } from "#agent/base/slots.ts";
import { GROUP_SIZE, type Group } from "./rollout-analysis.ts";
import type { Rollout } from "./routing.ts";

/** Positions in Rollout.slots. */
export const COUNTER = {
  /** 1 if this agent has stopped sending requests to the new version. */
  stopped: 0,
  /** Requests that are waiting for the new version to begin its response. */
  waiting: 1,
  /** Requests that are waiting for the old version to begin its response. */
  waitingBefore: 2,
  /** Requests that the new version has responded to. */
  responded: 3,
  before: 4,
  now: 4 + GROUP_SIZE,
  /** A copy of both groups from the last time that the agent's own comparison restarted. */
  base: 4 + 2 * GROUP_SIZE,
} as const;
export const ROLLOUT_COUNTERS = COUNTER.base + 2 * GROUP_SIZE;

export interface RolloutCounts {
  readonly isStopped: boolean;
  readonly before: Group;
  readonly now: Group;
}

/** Reads the counts since the step began on this host. */
export function countsOf({ slots: indices }: Rollout, slots: Slots): RolloutCounts {
  const read = (from: number): number[] =>
    indices.slice(from, from + GROUP_SIZE).map((slot) => slots.read(slot));
  return {
    isStopped: slots.read(indices[COUNTER.stopped] ?? 0) !== 0,
    before: read(COUNTER.before),
    now: read(COUNTER.now),
  };
}
