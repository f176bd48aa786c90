// A sample of `npm run bench:quota`, with real agents and three real servers over a real Consul. It
// asserts counts, never times.
import { expect } from "bun:test";
import { run } from "#cli/demo/lab/shell.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const EXECUTABLE = process.env["IRONMESH_EXECUTABLE"] ?? "dist/meshctl";
const TIMEOUT_MS = 600_000;
const test = fullTierTest(!isSkipped("quotas on three servers", NEEDS_PRIVILEGES));

test(
  "a mesh-wide limit keeps its bound when an agent upgrades, and when the leader dies or loses Consul",
  async () => {
    const args =
      "test/bench/quota/main.ts --only faults --agents 3 --rate 1000 --seconds 9 --meshctl".split(
        " ",
      );
    const { code, stdout, stderr } = await run([process.execPath, ...args, EXECUTABLE], {
      timeoutMs: TIMEOUT_MS,
    });
    expect(code, stdout + stderr).toBe(0);
    const rows = stdout
      .split("\n")
      .filter((line) => line.includes("3 real"))
      .map((line) => line.split(" | "));
    expect(
      rows.map(([, , admitted = "", beyond]) => [Number.parseFloat(admitted) > 0, beyond]),
    ).toEqual(Array(4).fill([true, "0"]));
  },
  TIMEOUT_MS,
);
