// Revokes one of four real agents, while another reaches no server.

import { expect } from "bun:test";
import { run } from "#cli/demo/lab/shell.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { testIf } from "#test/support/base/test-if.ts";

const EXECUTABLE = process.env["IRONMESH_EXECUTABLE"] ?? "dist/meshctl";
const timeoutMs = 300_000;
const test = testIf(!isSkipped("revocation by gossip", NEEDS_PRIVILEGES));

test(
  "a host without a server gets the revocation and the new gossip key, and the stolen host does not",
  async () => {
    const args = ["test/support/revocation/main.ts", EXECUTABLE];
    const { code, stdout, stderr } = await run([process.execPath, ...args], { timeoutMs });
    expect(code, stdout + stderr).toBe(0);
    expect(stdout).toContain("hosts that confirmed: 2 of 3");
  },
  timeoutMs,
);
