// Tests that the verifier checks exported copies of dropped records against a later checkpoint.
import { expect, test } from "bun:test";
import { AUDIT_RECORDS_RETAINED } from "#agent/api/operator/audit.ts";
import type { Checkpoint } from "./checkpoint.ts";
import { EMPTY_TREE, leafHash, withLines } from "./tree.ts";
import { verifyLog } from "./verify.ts";

test.each([0, 8])("an export from record %i on cannot replace a dropped record", (from) => {
  const lines = Array.from({ length: 13 }, (_, i) => `record ${i}`);
  const tree = withLines(EMPTY_TREE, lines);
  const checkpoint: Checkpoint = { log: "operators", tree, key: "", note: "" };
  const log = { before: tree, leaves: new Array(AUDIT_RECORDS_RETAINED).fill(leafHash("")) };
  const verify = (exported: string[]) =>
    verifyLog(log, checkpoint, {
      checkpoints: [checkpoint],
      leaves: new Map(exported.slice(from).map((line, i) => [from + i, new Set([leafHash(line)])])),
    });
  expect(verify(lines)).toBeUndefined();
  for (let i = from; i < lines.length; i++)
    expect(verify(lines.with(i, "forged"))).toContain("edited");
});
