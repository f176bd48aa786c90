// Tests the verdict of the soak run.
import { expect, test } from "bun:test";
import { flatnessRow } from "#test/bench/production/flatness.ts";
import { times } from "#test/bench/production/scenario.ts";
import { verdict } from "#test/bench/table.ts";

const verdictFor = (rssAt: (minute: number) => number) =>
  verdict(flatnessRow("agent", "RSS MB", times(120, rssAt)));

test("memory is flat despite a warm-up and spikes, but not if it leaks 6 MB an hour", () => {
  expect(verdictFor((minute) => 60 + Math.min(minute, 30) + (minute % 7 === 0 ? 30 : 0))).toBe(
    "yes",
  );
  expect(verdictFor((minute) => 90 + minute / 10)).toBe("**no**");
});
