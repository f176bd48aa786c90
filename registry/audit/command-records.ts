// The audit records of commands that change a server's state directory, such as `meshctl ca import`.
// They may run while the server is stopped, so each leaves a file, which the server moves to its log.

import { mkdirSync } from "node:fs";
import { hostname } from "node:os";
import { join } from "node:path";
import { unlessThrown } from "#agent/base/errors.ts";
import { namesIn, readIfExists, removeFiles, writeAtomicSync } from "#agent/io/atomic-file.ts";
import type { AuditDraft } from "#registry/store/audit/segments.ts";
import type { Store } from "#registry/store/store.ts";

const DIRECTORY = "audit-commands";
const FILE_BYTES_MAX = 65_536;

const draftOf = (user: string, action: string, nowMs: number): AuditDraft => ({
  time: new Date(nowMs).toISOString(),
  event: "change",
  user: `local:${user}@${hostname()}`,
  action,
});

/** A file's name begins with its time. */
const damaged = (name: string): AuditDraft =>
  draftOf("unknown", `a command whose record ${name} was damaged`, Number.parseInt(name, 10) || 0);

export function leaveCommandRecord(stateDir: string, user: string, action: string, nowMs: number) {
  const draft = draftOf(user, action, nowMs);
  mkdirSync(join(stateDir, DIRECTORY), { recursive: true, mode: 0o700 });
  const name = `${nowMs}-${crypto.randomUUID()}.json`;
  writeAtomicSync(join(stateDir, DIRECTORY, name), JSON.stringify(draft));
}

/** A crash between the two steps repeats a record, and loses none. */
export async function collectCommandRecords(
  stateDir: string,
  store: Pick<Store, "appendAudit">,
): Promise<void> {
  const directory = join(stateDir, DIRECTORY);
  for (const name of (await namesIn(directory)).filter((one) => one.endsWith(".json")).sort()) {
    const text = await readIfExists(join(directory, name), FILE_BYTES_MAX);
    const draft = unlessThrown((): AuditDraft => JSON.parse(text ?? "")) ?? damaged(name);
    if (text !== undefined) await store.appendAudit({ log: "operators", drafts: [draft] });
    await removeFiles(directory, [name]);
  }
}
