// Implements `meshctl audit export`: writes the whole audit log, or the records since the last
// export, for a SIEM or a spreadsheet.
import {
  closeSync,
  existsSync,
  fstatSync,
  fsyncSync,
  openSync,
  readFileSync,
  readSync,
  writeFileSync,
} from "node:fs";
import { Option } from "commander";
import { AUDIT_CURSOR, type AuditPage } from "../../../agent/api/operator/audit.ts";
import { writeAtomicSync } from "../../../agent/io/atomic-file.ts";
import { EXIT_FAILED, usage } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  type ServerOptions,
  withServer,
} from "../../client/command-context.ts";
import { examples } from "../../help/help.ts";
import { clean, jsonText } from "../../output/output.ts";

interface ExportOptions extends ServerOptions {
  readonly format: "jsonl" | "csv";
  readonly after?: string;
  readonly appendTo?: string;
}
type Exported = AuditPage["records"][number];
type Gap = AuditPage["missing"][number];

const CSV_HEAD = "id,time,version,user,action,changes";

export const addAuditExport: AddCommand = (audit, cli) => {
  const command = audit
    .command("export")
    .summary("export the audit log as JSON Lines or CSV")
    .description(
      "Writes the audit log, oldest entry first. A resumed export exits with 1 if the server has dropped entries since the cursor.",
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
    .action((options: ExportOptions) =>
      exportAudit(cli, { ...audit.opts<ServerOptions>(), ...options }),
    );
  withServer(command);
  examples(
    command,
    "meshctl audit export --format csv > audit.csv",
    "meshctl audit export --append-to /var/log/ironmesh/audit.jsonl   # from a timer",
  );
};

async function exportAudit(cli: CommandContext, options: ExportOptions): Promise<void> {
  const { terminal } = cli;
  const { appendTo: file, format } = options;
  const first = firstCursor(options);
  const client = clientOf(cli, options);
  let head = format === "csv" && (file === undefined || !existsSync(file)) ? [CSV_HEAD] : [];
  let [cursor, count] = [first, 0];
  const gaps = new Gaps(cli, first !== undefined);
  for (let isLast = false; !isLast; ) {
    const page = await client.auditPage(cursor).catch((cause: unknown) => {
      gaps.end(); // the saved cursor is already past these gaps, so the next run cannot report them
      throw cause;
    });
    const lines = [...head, ...page.records.map(format === "csv" ? csvLine : jsonLine)];
    if (file !== undefined) append(file, lines, page.cursor);
    else if (lines.length > 0) terminal.out(lines.join("\n"));
    gaps.note(page);
    ({ cursor, isLast } = page);
    count += page.records.length;
    head = [];
  }
  gaps.end();
  terminal.err(`exported ${count} records; cursor ${cursor}`);
}

function firstCursor({ after, appendTo }: ExportOptions): string | undefined {
  const file = `${appendTo}.cursor`;
  const isSaved = appendTo !== undefined && existsSync(file);
  const cursor = isSaved ? readFileSync(file, "utf8").trim() : after;
  if (cursor === undefined || AUDIT_CURSOR.test(cursor)) return cursor;
  throw usage(`${isSaved ? file : "--after"} holds no cursor (EPOCH.VERSION)`);
}

/**
 * Reports lost records. Gaps caused by the store's retention limits share one warning, because
 * there may be thousands.
 */
class Gaps {
  readonly #cli: CommandContext;
  readonly #isResumed: boolean;
  #dropped: Gap | undefined;

  constructor(cli: CommandContext, isResumed: boolean) {
    this.#cli = cli;
    this.#isResumed = isResumed;
  }

  note({ missing, wholeFrom = 0 }: AuditPage): void {
    for (const [from, to] of missing)
      if (to < wholeFrom) this.#dropped = [this.#dropped?.[0] ?? from, to];
      else this.#report([from, to], "the records", this.#isResumed || from > 1);
  }

  /** A first export starts at the server's oldest record, so that gap is not a failure. */
  end(): void {
    if (this.#dropped !== undefined) this.#report(this.#dropped, "all records", this.#isResumed);
  }

  #report([from, to]: Gap, lost: string, isFailure: boolean): void {
    const { terminal, setExitCode } = this.#cli;
    terminal.err(`warning: the server no longer has ${lost} of versions ${from} to ${to}`);
    if (isFailure) setExitCode(EXIT_FAILED);
  }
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

const jsonLine = ({ id, atMs, ...rest }: Exported): string =>
  jsonText({ id, time: new Date(atMs).toISOString(), ...rest });

const csvLine = ({ id, atMs, version, user, action, changes }: Exported): string =>
  [id, new Date(atMs).toISOString(), `${version}`, user, action, changes ? jsonText(changes) : ""]
    .map(csvCell)
    .join(",");

/**
 * Quotes a cell (RFC 4180). A spreadsheet evaluates a cell that starts with one of `=+-@`, so such
 * a cell is prefixed with an apostrophe.
 */
const csvCell = (text: string): string =>
  `"${clean(text)
    .replace(/^\s*[=+\-@]/, "'$&")
    .replaceAll('"', '""')}"`;
