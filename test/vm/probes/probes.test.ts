// Probes every program on stock Debian 12 machines. Other profiles are in profiles/.
import { expect, test } from "bun:test";
import { probeRunsOf } from "./probe.ts";
import { PROGRAMS } from "./programs.ts";
import { probe, usualDifferences } from "./suite.ts";

probe({ name: "debian-12", programs: PROGRAMS }, usualDifferences());

test("there are at least 60 probes", () => {
  expect(probeRunsOf(PROGRAMS).length).toBeGreaterThanOrEqual(60);
});
