// `npm run check [-- BASE]`: checks the changes since BASE (default: HEAD).
import { existsSync } from "node:fs";
import { changesSince } from "./changed-paths.ts";
import { Runner } from "./runner.ts";
import { changeStage } from "./tiers.ts";

const { base, paths } = changesSince(process.argv[2] ?? "HEAD");
const changed = paths.filter(existsSync);
if (changed.length === 0) {
  console.error("no file has changed: to check your commits, run `npm run check -- main`");
  process.exit(1);
}
const runner = new Runner(
  {
    testTimeoutMs: 180_000,
    jobTimeoutMs: 600_000,
    progressIntervalMs: 15_000,
    failsOnSkip: false,
    logDirectory: "dist/test-logs/check",
  },
  console.log,
);
const { passed, failed } = await runner.run([changeStage(changed, base)]);
console.log(`${passed} passed, ${failed} failed`);
process.exit(failed === 0 ? 0 : 1);
