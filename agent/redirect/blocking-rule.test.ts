import { expect, test } from "bun:test";
import type { Runner } from "#agent/os/process/exec.ts";
import { BlockingRuleFinder } from "./blocking-rule.ts";

const PASSED = "trace id 1a inet ironmesh_trace_1 trace_out policy accept\n";
const DROPPED = `${PASSED}trace id 1a ip filter strict rule iifname "lo" drop (verdict drop)\n`;

test.each([
  [
    "nft starts late",
    124,
    ["", "", DROPPED],
    'chain strict of table ip filter has `iifname "lo" drop`',
  ],
  ["no rule drops the packet", 124, [PASSED], undefined],
  ["no packet is traced", 124, ["", "", "", "", ""], undefined],
  ["nft is missing", 127, [""], undefined],
])("the number of traces and their result, if %s", async (_, code, outputs, rule) => {
  let traces = 0;
  const runner: Runner = {
    run: async () => ({ code, stdout: outputs[traces++] ?? "", stderr: "" }),
    feed: () => ({ isAlive: true, write() {}, end: async () => {}, lastError: "" }),
    detach: async () => {},
  };
  expect([await new BlockingRuleFinder(runner).find(), traces]).toEqual([rule, outputs.length]);
});
