// The product as shipped: `npm start -- --check` from the built executable. What it claims, step by step, is the test's output.
import { expect, setDefaultTimeout, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { missingRequirements } from "../../../cli/demo/lab/requirements.ts";
import { STEP_NUMBERS } from "../../demo/checks/run-checks.ts";
import { consulExecutable } from "../../support/server/consul.ts";

const EXECUTABLE = "dist/meshctl";
const CHECK = "test/demo/main.ts";
const WITHIN_MS = 180_000;
/**
 * Time limits are strict only in the full tier, because the fast tier usually shares its machine.
 */
const SLACK = process.env["IRONMESH_TIER"] === "full" ? "1" : "3";
/** Step 12 has its own test (demo-consul.test.ts). The full tier also runs all steps together. */
const isFull = process.env["IRONMESH_TIER"] === "full";
const PARTS = isFull
  ? [STEP_NUMBERS]
  : [STEP_NUMBERS.filter((n) => n <= 5), STEP_NUMBERS.filter((n) => (n > 5 && n < 9) || n > 12)];
setDefaultTimeout(WITHIN_MS + 30_000);
const missing = await missingRequirements();
if (!existsSync(EXECUTABLE)) missing.push(`${EXECUTABLE} is not built: run \`npm run build\`.`);
if (missing.length > 0) console.error(`SKIPPED: ${missing.join(" ")}`);

test.skipIf(missing.length > 0).each(PARTS.map((steps) => [steps.join(), steps] as const))(
  "the demo's check passes steps %s within 3 minutes, and leaves nothing behind",
  (_, steps) => {
    const startedMs = performance.now();
    const { status, stdout, stderr } = spawnSync(
      process.execPath,
      [CHECK, "--slack", SLACK, "--part", steps.join(",")],
      {
        encoding: "utf8",
        timeout: WITHIN_MS + 20_000,
        env: { ...process.env, ...(isFull ? { IRONMESH_CONSUL: consulExecutable() } : {}) },
      },
    );
    console.log(stdout, stderr);
    expect(status).toBe(0);
    expect(stdout.match(/^ok [0-9]+ /gm)).toHaveLength(steps.length);
    expect(performance.now() - startedMs).toBeLessThan(WITHIN_MS);
    const left = spawnSync("ls", ["/run/netns", "/etc/netns", "/run"], { encoding: "utf8" }).stdout;
    expect(left).not.toMatch(/im-demo|ironmesh-demo/);
  },
);

/** About 9 s each. */
const POWER_LOSSES = 20;
if (isFull)
  test.skipIf(missing.length > 0)(
    `each of ${POWER_LOSSES} power losses of a host is detected within 4 s, and no later request fails`,
    () => {
      const times = ["--part", "6", "--power-losses", `${POWER_LOSSES}`];
      const { status, stdout, stderr } = spawnSync(process.execPath, [CHECK, ...times], {
        encoding: "utf8",
        timeout: 600_000,
      });
      console.log(stdout, stderr);
      expect(status).toBe(0);
      expect(stdout).toMatch(/p50 \d+ ms, max \d+ ms of 20/);
    },
    610_000,
  );
