import { expect, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { collectCommandRecords, leaveCommandRecord } from "./command-records.ts";

test("a damaged record is logged as lost, and holds up no later one", async () => {
  const state = mkdtempSync(join(tmpdir(), "im-records-"));
  leaveCommandRecord(state, "ann", "ca renew", 2_000);
  writeFileSync(join(state, "audit-commands/1000-a.json"), '{"time":');
  const logged: unknown[] = [];
  await collectCommandRecords(state, {
    appendAudit: async ({ drafts }) => void logged.push(...drafts) as never,
  });
  expect(logged).toMatchObject([
    { time: "1970-01-01T00:00:01.000Z", action: "a command whose record 1000-a.json was damaged" },
    { action: "ca renew" },
  ]);
  expect(readdirSync(join(state, "audit-commands"))).toEqual([]);
  rmSync(state, { recursive: true });
});
