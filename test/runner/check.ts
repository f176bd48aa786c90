// `npm run check [-- BASE]`: checks the changes since BASE (default: HEAD) in about a minute.
import { affectedTests, changedFiles } from "./changed.ts";
import { Runner } from "./runner.ts";
import { changeStage, UNIT_TEST_FILES } from "./tiers.ts";

/** A change in agent/base/ affects nearly all tests, which take minutes. */
const TEST_FILES_MAX = 6;

const changed = changedFiles(process.argv[2] ?? "HEAD");
if (changed.length === 0) {
  console.error("no file has changed: to check your commits, run `npm run check -- main`");
  process.exit(1);
}
const affected = affectedTests(changed);
const tests = affected
  .filter((file) => UNIT_TEST_FILES.has(`./${file}`))
  .filter((file, rank) => rank < TEST_FILES_MAX || changed.includes(file));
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
const { passed, failed } = await runner.run([changeStage(changed, tests)]);
console.log(
  `ran the nearest ${tests.length} of ${affected.length} affected test files; run \`npm test\` before you submit`,
);
console.log(`${passed} passed, ${failed} failed`);
process.exit(failed === 0 ? 0 : 1);
