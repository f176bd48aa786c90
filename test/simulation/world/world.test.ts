// A few seeds of the simulated mesh, and small scenarios of faults that seeds have found. They run
// in a process of their own, because the simulation handles uncaught errors itself.
import { expect, test } from "bun:test";
import { globSync } from "node:fs";
import { fullTierTest, isFullTier } from "#test/support/base/full-tier.ts";
import { scenarioOf } from "./scenario.ts";

async function simulate(scenarios: readonly string[]): Promise<string[]> {
  const { stdout, stderr, exitCode } =
    await Bun.$`npm run --silent simulate -- --no-shrink ${scenarios}`.nothrow().quiet();
  const lines = `${stdout}${stderr}`.trim().split("\n");
  expect(lines.filter((line) => !line.startsWith("ok "))).toEqual([]);
  expect([exitCode, lines.length]).toEqual([0, scenarios.length]);
  return lines;
}

test("the invariants hold, and a seed gives the same trace after other seeds", async () => {
  // One is contended. Each new variant or step changes the scenario of every seed.
  const [first = "", second = ""] = [1, 0].map((stepMsMax) => {
    let seed = 1;
    while (scenarioOf(seed).stepMsMax !== stepMsMax) seed++;
    return `${seed}`;
  });
  const regressions = isFullTier ? globSync(`${import.meta.dir}/regressions/*.json`) : [];
  const lines = await simulate([first, second, ...regressions, first]);
  const traces = lines.map((line) => line.split("trace ")[1]);
  expect(traces.at(-1)).toBe(traces[0]);
  expect(traces[1]).not.toBe(traces[0]);
}, 900_000);

// A refused command breaks no invariant, so an action could stop testing anything.
fullTierTest()("drains, rollbacks, undos, harmful stages and grants take effect", async () => {
  const trace =
    await Bun.$`npm run --silent simulate -- --trace ${import.meta.dir}/actions.json`.text();
  for (const line of [
    /vm1 is drained/,
    /upgrade succeeded/,
    /AuthorizationPolicy +default +web +deleted/,
    /staged change \w+: rolled back/,
    /"action":"disconnect".*expired at/,
  ])
    expect(trace).toMatch(line);
});

fullTierTest()(
  "`meshctl status` names a lock, a slow database and a failing path first",
  async () => {
    const causes = ["table lock", "slow database", "failing path"].map((one) => `--cause=${one}`);
    const output =
      await Bun.$`npm run --silent simulate:incidents -- --seed 1 --count 3 ${causes}`.text();
    expect(output.match(/^named after [\d.]+ s, 1 entries/gm)).toHaveLength(3);
  },
  600_000,
);
