// Tests the rule for vanished traffic at each caller's sensitivity.
import { expect, test } from "bun:test";
import { evaluateSilence, SENSITIVITY, type SilenceSample } from "./vanished-traffic.ts";

const STEADY = { intervals: 12, active: 12 };

test.each<[string, SilenceSample, string]>([
  ["a brief gap", { baseline: STEADY, silent: 2 }, "usual usual usual"],
  ["rare calls", { baseline: { intervals: 12, active: 8 }, silent: 99 }, "usual usual usual"],
  ["a short silence", { baseline: STEADY, silent: 3 }, "vanished usual vanished"],
  ["a long silence", { baseline: STEADY, silent: 12, onset: 4 }, "vanished vanished vanished"],
  ["a late end", { baseline: STEADY, silent: 12, onset: 5 }, "unrelated vanished vanished"],
  ["an early end", { baseline: STEADY, silent: 24, lead: 12 }, "unrelated unrelated unrelated"],
])("a stage, an upgrade and an incident each rate %s", (_, sample, verdicts) => {
  const { stage, upgrade, incident } = SENSITIVITY;
  const found = [stage, upgrade, incident].map((level) => evaluateSilence(sample, level));
  expect(found.join(" ")).toBe(verdicts);
});
