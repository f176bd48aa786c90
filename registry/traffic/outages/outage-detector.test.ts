// Tests silence after bursty traffic, over more hours than a real mesh can run in a test.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { OutageDetector, type SlotContext } from "./outage-detector.ts";
import { NO_OUTCOMES } from "./outage-history.ts";

const SLOTS_PER_HOUR = 720;
const CONTEXT = { isExposed: false, mayBlock: false, isWaiting: false, change: undefined };

/** Returns the slots at which an outage begins. As on a server, each report fills two slots. */
function findAlarms(reports: readonly number[], context: Partial<SlotContext> = {}): number[] {
  const detector = new OutageDetector({ hasManyRoutes: false, mayPause: false });
  return reports.flatMap((calls, slot) => {
    const earlier = detector.outage;
    detector.add(
      { ...NO_OUTCOMES, succeeded: (calls + (reports[slot - 1] ?? 0)) / 2 },
      { ...CONTEXT, ...context },
    );
    return earlier === undefined && detector.outage !== undefined ? slot : [];
  });
}

/** Phases of 5 to 60 s, each with one of these counts of calls in a slot. */
function phases(hours: number, counts: readonly number[]): number[] {
  const random = new SeededRandom(67);
  const choose = (items: readonly number[]) => items[Math.floor(random.unit() * items.length)] ?? 0;
  const reports: number[] = [];
  while (reports.length < hours * SLOTS_PER_HOUR)
    reports.push(...new Array(choose([1, 3, 6, 12])).fill(choose(counts)));
  return reports;
}

test("bursty traffic with pauses raises no alarm, and one in 50 hours if clients wait", () => {
  const traffic = phases(500, [0, 3, 10, 30, 30, 100]);
  expect(findAlarms(traffic)).toEqual([]);
  expect(findAlarms(traffic, { isWaiting: true }).length).toBeLessThanOrEqual(10);
});

test.each([
  [[25, 30, 35], 20],
  [[3, 10, 30, 100], 180],
])("the end of %j calls in a slot is an outage within %d s, if clients wait", (counts, seconds) => {
  const traffic = phases(1, counts);
  const ended = [...traffic, ...new Array(seconds / 5 + 1).fill(0)];
  expect(findAlarms(ended)).toEqual([]);
  const alarms = findAlarms(ended, { isWaiting: true });
  expect(alarms).toHaveLength(1);
  expect(alarms[0]).toBeGreaterThan(traffic.length);
});

test.each([
  [[1, 1], 0],
  [[1, 0, 1], 0],
  [[1, 1, 1], 0],
  [[1, 1, 1, 1], 1],
])(
  "silence after a change needs 20 s of success: reports of %j raise %d alarms",
  (calls, alarms) => {
    expect(
      findAlarms([...calls, ...new Array(60).fill(0)], { change: "a route was deleted" }),
    ).toHaveLength(alarms);
  },
);
