// Cases of `npm run bench:control` with real servers over a real Consul. These tests assert counts, never times.

import { expect } from "bun:test";
import { run } from "#cli/demo/lab/shell.ts";
import type { Figure } from "#test/bench/control/figures.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { testIf } from "#test/support/base/test-if.ts";

const EXECUTABLE = process.env["IRONMESH_EXECUTABLE"] ?? "dist/meshctl";
const TIMEOUT_MS = 900_000;
/** `npm run test:large` sets 60. */
const REAL_AGENTS = process.env["REAL_AGENTS"] ?? "15";
const test = testIf(!isSkipped("lost servers", NEEDS_PRIVILEGES));

/** `of` returns a measure's value in each case. `log` explains a failure. */
async function bench(options: string) {
  const args = `${options} --json --meshctl`.split(" ");
  const command = [process.execPath, "test/bench/control/main.ts", ...args, EXECUTABLE];
  const { code, stdout, stderr: log } = await run(command, { timeoutMs: TIMEOUT_MS });
  expect(code, log).toBe(0);
  const figures: Figure[] = JSON.parse(stdout);
  const of = (measure: string) => figures.filter((f) => f.measure === measure).map((f) => f.now);
  return { of, log };
}

test(
  "agents reconnect after a server restart, and fail over when it dies, freezes or loses Consul",
  async () => {
    const { of, log } = await bench("--only restart,failover --agents 40 --services 60");
    expect(of("agents left behind"), log).toEqual([0, 0, 0, 0]);
    expect(of("healthy sessions lost"), log).toEqual([0, 0, 0, 0]);
    expect(of("failed operator requests"), log).toEqual([0, 0, 0, 0]);
    expect(of("% of agents on the fuller survivor")[0]).toBeLessThan(100);
  },
  TIMEOUT_MS,
);

test(
  `${REAL_AGENTS} real agents serve every request through a roll-out, 100 endpoint changes a second and a lost server`,
  async () => {
    const { of, log } = await bench(`--only traffic --real-agents ${REAL_AGENTS}`);
    expect(of("failed requests"), log).toEqual([0]);
    expect(of("failed operator requests"), log).toEqual([0]);
    expect(of("hosts that took a connection for plaintext"), log).toEqual([0]);
    expect(of("hosts that served no request"), log).toEqual([0]);
    expect(of("hosts that called a removed endpoint at the end"), log).toEqual([0]);
    // The pool starts with 100 endpoints, so a higher count shows that the changes reached the
    // traffic.
    expect(of("changed endpoints that served requests")[0]).toBeGreaterThan(200);
  },
  TIMEOUT_MS,
);

test(
  "hosts whose app has no probe fail no request while they install their first rules",
  async () => {
    const { of, log } = await bench("--only traffic --real-agents 6 --no-probe");
    expect(of("failed requests"), log).toEqual([0]);
  },
  TIMEOUT_MS,
);
