// Runs one tier of tests: `main.ts fast|full|large|changed [PATTERN] [--list] [--record] [--since REVISION]`.
// `.ci/test` prepares the machine and the environment first.
// The last line of the output is `N passed, N failed`.
import { spawnSync } from "node:child_process";
import { release } from "node:os";
import { parseArgs } from "node:util";
import { addSystemPaths } from "#cli/demo/parts/system-programs.ts";
import { changesSince } from "./changed-paths.ts";
import { Runner, type Stage } from "./runner.ts";
import { BUILD, changedRepeats, TIERS } from "./tiers.ts";
import { recordTimes } from "./times.ts";

const { values: options, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    since: { type: "string", default: "main" },
    list: { type: "boolean" },
    record: { type: "boolean" },
  },
});
const [tier = "fast", pattern = ""] = positionals;
const isFast = tier === "fast";
const all =
  tier === "changed"
    ? changedRepeats(changesSince(options.since).paths)
    : TIERS[tier as keyof typeof TIERS]();
const stages = all.map((stage) =>
  stage.map((queue) => ({ ...queue, jobs: queue.jobs.filter(({ name }) => name.match(pattern)) })),
);
const jobsOf = (some: readonly Stage[]) => some.flat().flatMap(({ jobs }) => jobs);
if (options.list) {
  for (const { name } of jobsOf(stages)) console.log(name);
  process.exit(0);
}
if (tier === "changed" && jobsOf(all).length === 0) {
  console.log(`no repeat covers the changes since ${options.since}\n0 passed, 0 failed`);
  process.exit(0);
}
if (jobsOf(stages).length === 0) {
  console.error(`no job of the ${tier} tier matches '${pattern}': --list prints them all`);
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
if (options.record) {
  const name = tier === "changed" ? "large" : (tier as keyof typeof TIERS);
  recordTimes(name, jobsOf(TIERS[name]()), runner.times);
}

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
