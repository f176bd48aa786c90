// Implements `meshctl auth audit export`: writes the whole audit log, or the records since the last
// export, for a SIEM or a spreadsheet.

import {
  closeSync,
  existsSync,
  fstatSync,
  fsyncSync,
  openSync,
  readSync,
  writeFileSync,
} from "node:fs";
import { type Command, Option } from "commander";
import { asciiJson, type LoggedRecord, parseAuditJson } from "#agent/api/operator/audit.ts";
import { AUDIT_CURSOR, batchesAfter } from "#agent/audit/cursor.ts";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { EXIT_FAILED, usage } from "#cli/base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { clean, jsonText } from "#cli/output/output.ts";
import { auditSource } from "./source.ts";

const CSV_HEAD = "id,time,version,user,action,changes,event,details";

const defineExport = (audit: Command) =>
  audit
    .command("export")
    .summary("export the audit log as JSON Lines or CSV")
    .description(
      "Writes each log's entries, oldest first, and then its checkpoint. A resumed export exits with 1 if the server has dropped entries since the cursor.",
    )
    .addOption(
      new Option("--format <format>", "output format").choices(["jsonl", "csv"]).default("jsonl"),
    )
    .option("--after <cursor>", "resume after the cursor that an earlier export printed")
    .addOption(
      new Option(
        "--append-to <file>",
        "append new entries to this file, and store the cursor in FILE.cursor",
      ).conflicts("after"),
    )
    .addOption(contextOption());
type ExportOptions = OptionsOf<typeof defineExport>;

export const addAuditExport: AddCommand = (audit, cli) => {
  const command = defineExport(audit).action((options) =>
    exportAudit(cli, { ...audit.opts(), ...options }),
  );
  examples(
    command,
    "meshctl auth audit export --format csv > audit.csv",
    "meshctl auth audit export --append-to /var/log/ironmesh/audit.jsonl   # from a timer",
  );
};

async function exportAudit(cli: CommandContext, options: ExportOptions): Promise<void> {
  const { terminal } = cli;
  const { appendTo: file, format } = options;
  const first = firstCursor(options);
  const client = auditSource(clientOf(cli, options));
  let head = format === "csv" && (file === undefined || !existsSync(file)) ? [CSV_HEAD] : [];
  let [cursor, count] = [first, 0];
  for await (const batch of batchesAfter(client, first)) {
    if (batch.loss !== undefined) {
      terminal.err(`warning: ${batch.loss}`);
      cli.setExitCode(EXIT_FAILED);
    }
    const lines = [...head, ...batch.lines.map(format === "csv" ? csvLine : asciiJson)];
    if (file !== undefined) append(file, lines, batch.cursor);
    else terminal.out(lines);
    cursor = batch.cursor;
    count += batch.lines.length;
    head = [];
  }
  terminal.err(`exported ${count} records; cursor ${cursor}`);
}

function firstCursor({ after, appendTo }: ExportOptions): string | undefined {
  const file = `${appendTo}.cursor`;
  const isSaved = appendTo !== undefined && existsSync(file);
  const cursor = isSaved ? readBoundedText(file).trim() : after;
  if (cursor === undefined || AUDIT_CURSOR.test(cursor)) return cursor;
  throw usage(`${isSaved ? file : "--after"} holds no cursor of an earlier export`);
}

/** The records reach the disk before the cursor does, so a crash can repeat records but cannot lose any. */
function append(file: string, lines: readonly string[], cursor: string): void {
  const fd = openSync(file, "a+", 0o640);
  try {
    if (endsWithinLine(fd)) writeFileSync(fd, "\n");
    writeFileSync(fd, lines.map((line) => `${line}\n`).join(""));
    fsyncSync(fd);
  } finally {
    closeSync(fd);
  }
  writeAtomicSync(`${file}.cursor`, `${cursor}\n`, { mode: "umask", fsync: "file" });
}

/** True if a crash or a full disk left the last line incomplete. */
function endsWithinLine(fd: number): boolean {
  const { size } = fstatSync(fd);
  const last = Buffer.alloc(1);
  return size > 0 && readSync(fd, last, 0, 1, size - 1) === 1 && last.toString() !== "\n";
}

function csvLine(line: string): string {
  const record: Partial<LoggedRecord> = parseAuditJson(line) ?? { action: line };
  const { id, time, version, user, action, changes, event, details } = record;
  return [id, time, version, user, action, changes, event, details]
    .map((value = "") => csvCell(typeof value === "string" ? value : jsonText(value)))
    .join(",");
}

/**
 * Quotes a cell (RFC 4180). A spreadsheet evaluates a cell that starts with one of `=+-@`, so such
 * a cell is prefixed with an apostrophe.
 */
const csvCell = (text: string): string =>
  `"${clean(text)
    .replace(/^\s*[=+\-@]/, "'$&")
    .replaceAll('"', '""')}"`;
