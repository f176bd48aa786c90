// Mesh-wide rate limits with real agents, and three real servers over a real Consul.

import { expect } from "bun:test";
import { run } from "#cli/demo/lab/shell.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { testIf } from "#test/support/base/test-if.ts";

const EXECUTABLE = process.env["IRONMESH_EXECUTABLE"] ?? "dist/meshctl";
const TIMEOUT_MS = 600_000;
const test = testIf(!isSkipped("quotas on three servers", NEEDS_PRIVILEGES));

test(
  "a mesh-wide limit keeps its bound when an agent upgrades, and when the leader dies or loses Consul",
  async () => {
    const program = "test/support/quota/server-faults.ts";
    const { code, stdout, stderr } = await run([process.execPath, program, EXECUTABLE], {
      timeoutMs: TIMEOUT_MS,
    });
    expect(code, stdout + stderr).toBe(0);
    expect(JSON.parse(stdout)).toMatchObject(Array(4).fill({ hasAdmitted: true, excess: 0 }));
  },
  TIMEOUT_MS,
);
