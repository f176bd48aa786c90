// Runs one tier of tests: `main.ts fast|full|large [PATTERN]`. `.ci/test` prepares the machine and the environment first.
// The last line of the output is `N passed, N failed`.
import { spawnSync } from "node:child_process";
import { release } from "node:os";
import { addSystemPaths } from "#cli/demo/parts/system-programs.ts";
import { Runner } from "./runner.ts";
import { BUILD, TIERS } from "./tiers.ts";

const [tier = "fast", pattern = ""] = process.argv.slice(2);
const isFast = tier === "fast";
const stages = TIERS[tier as keyof typeof TIERS]().map((stage) =>
  stage.map((queue) => ({ ...queue, jobs: queue.jobs.filter(({ name }) => name.match(pattern)) })),
);
if (stages.flat().every(({ jobs }) => jobs.length === 0)) {
  console.error(`no job of the ${tier} tier matches '${pattern}': test/runner/tiers.ts lists them`);
  process.exit(1);
}

addSystemPaths();
// The fast tier downloads nothing, and Node would parse these certificates at each start.
if (isFast) delete process.env["NODE_EXTRA_CA_CERTS"];
const runner = new Runner(
  {
    testTimeoutMs: isFast ? 180_000 : 900_000,
    jobTimeoutMs: 1000 * Number(process.env["IRONMESH_TEST_TIMEOUT"] ?? (isFast ? 1200 : 3600)),
    progressIntervalMs: isFast ? 15_000 : 120_000,
    failsOnSkip: Boolean(process.env["IRONMESH_FAIL_ON_SKIP"]),
    logDirectory: `dist/test-logs/${tier}`,
  },
  console.log,
);
const { passed, failed } = await runner.run([isFast ? BUILD.bun : BUILD.bunAndDeno, ...stages]);

const commit = spawnSync("git", ["rev-parse", "--short", "HEAD"], {
  encoding: "utf8",
}).stdout?.trim();
const seconds = Math.round(process.uptime()) + Number(process.env["IRONMESH_SETUP_SECONDS"] ?? 0);
const facts = [
  `tier ${tier}${pattern && ` (only '${pattern}')`}`,
  `commit ${commit || "unknown"}`,
  new Date().toISOString().slice(0, 10),
  `${Math.floor(seconds / 60)} min ${seconds % 60} s`,
  `bun ${Bun.version}`,
  `Linux ${release()}`,
];
console.log(`${facts.join(", ")}\n${passed} passed, ${failed} failed`);
process.exit(failed === 0 ? 0 : 1);
