// A brief scenario of the simulated mesh, fresh seeds, and small scenarios of faults that seeds have
// found. They run in a process of their own, because the simulation handles uncaught errors itself.
import { expect, test } from "bun:test";
import { globSync } from "node:fs";
import { fullTierTest } from "#test/support/base/full-tier.ts";

const BRIEF = `${import.meta.dir}/brief.json`;

/** Returns the hash of each run's trace. */
async function simulate(runs: number, ...args: string[]): Promise<string[]> {
  const { stdout, stderr, exitCode } = await Bun.$`npm run --silent simulate -- --no-shrink ${args}`
    .nothrow()
    .quiet();
  const lines = `${stdout}${stderr}`.trim().split("\n");
  expect(lines.filter((line) => !/^(ok| {2}excused:) /.test(line))).toEqual([]);
  const traces = lines.flatMap((line) => line.split("trace ")[1] ?? []);
  expect([exitCode, traces.length]).toEqual([0, runs]);
  return traces;
}

test("a scenario with faults and trials passes, and gives the same trace again", async () => {
  const [first, second] = await simulate(2, BRIEF, BRIEF);
  expect(second).toBe(first);
}, 900_000);

fullTierTest()(
  "no fault that a seed has found returns, and other scenarios change no trace",
  async () => {
    const regressions = globSync(`${import.meta.dir}/regressions/*.json`);
    const traces = await simulate(regressions.length + 2, BRIEF, ...regressions, BRIEF);
    expect(traces.at(-1)).toBe(traces[0]);
    expect(traces[1]).not.toBe(traces[0]);
  },
  900_000,
);

// A failure prints its seed, which repeats it on this commit.
fullTierTest()("fresh seeds pass", () => simulate(2, "--count=2").then(() => {}), 900_000);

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
