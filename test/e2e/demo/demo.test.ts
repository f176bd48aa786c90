// Runs `npm start -- --check` with the built executable. The test's output lists each step's result.

import { expect, setDefaultTimeout, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { STEP_NUMBERS } from "#test/demo/checks/run-checks.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { isSkipped, NEEDS_EXECUTABLE, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const CHECK = "test/demo/main.ts";
const TIMEOUT_MS = 1_500_000;
/** The fast tier runs the first five steps, except the 4,400 pages of step 3. Step 12 has a test of its own. */
const STEPS = STEP_NUMBERS.filter((n) => (isFullTier ? n !== 12 : n <= 5 && n !== 3));
/** In the full tier, three of the five agents and the server run under Deno. */
const RUNTIME = isFullTier ? "mixed" : "bun";
/** About 9 s each. */
const POWER_LOSSES = process.env["POWER_LOSSES"] ?? "3";
setDefaultTimeout(TIMEOUT_MS + 10_000);
const cannotRun = isSkipped("the demo's check", NEEDS_PRIVILEGES ?? NEEDS_EXECUTABLE);

test.skipIf(cannotRun)(
  `the demo's check passes steps ${STEPS.join()}, and leaves nothing behind`,
  () => {
    const { status, stdout, stderr } = spawnSync(
      process.execPath,
      [
        CHECK,
        "--part",
        STEPS.join(),
        "--runtime",
        RUNTIME,
        ...(isFullTier ? ["--hang-ups", "10000", "--power-losses", POWER_LOSSES] : []),
      ],
      {
        encoding: "utf8",
        timeout: TIMEOUT_MS,
      },
    );
    console.log(stdout, stderr);
    expect(status).toBe(0);
    expect(stdout.match(/^ok [0-9]+ /gm)).toHaveLength(STEPS.length);
    if (isFullTier) expect(stdout).toContain(` ms of ${POWER_LOSSES}`);
    const left = spawnSync("ls", ["/run/netns", "/etc/netns", "/run"], { encoding: "utf8" }).stdout;
    expect(left).not.toMatch(/im-demo|ironmesh-demo/);
  },
);
