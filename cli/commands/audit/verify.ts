// Implements `meshctl auth audit checkpoint` and `meshctl auth audit verify`.

import { type Command, Option } from "commander";
import {
  AUDIT_LOGS,
  type AuditLogName,
  auditJson,
  parseAuditJson,
} from "#agent/api/operator/audit.ts";
import { type Checkpoint, openCheckpoint } from "#agent/audit/checkpoint.ts";
import { leafHash, type RetainedTree } from "#agent/audit/tree.ts";
import { countDropped, downloadLog, type Evidence, verifyLog } from "#agent/audit/verify.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { readTextChunks, SMALL_FILE_BYTES_MAX } from "#agent/io/bounded-file.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { auditSource } from "./source.ts";

const defineVerify = (audit: Command) =>
  audit
    .command("verify")
    .summary("compare the audit logs with stored checkpoints")
    .description(
      "Hashes every record of the server, and compares the result with all checkpoints and records in the files. Exits with 1 unless the server's logs extend them.",
    )
    .argument(
      "<file...>",
      "output of `meshctl auth audit checkpoint` or `export`, or a sink's file",
    )
    .addOption(new Option("--log <name>", "verify only this log").choices(AUDIT_LOGS))
    .option("--allow-dropped", "accept that retention has dropped records that the files lack")
    .addOption(contextOption());
type VerifyOptions = OptionsOf<typeof defineVerify>;

export const addAuditVerify: AddCommand = (audit, cli) => {
  const checkpoint = audit
    .command("checkpoint")
    .summary("print a signed checkpoint of each log")
    .description(
      "Store the output on another machine. `meshctl auth audit verify` compares the server with it.",
    )
    .addOption(contextOption())
    .action(async (options) => {
      const client = auditSource(clientOf(cli, { ...audit.opts(), ...options }));
      cli.terminal.out((await client.auditCheckpoints()).map(auditJson));
    });
  examples(checkpoint, "meshctl auth audit checkpoint > checkpoint.jsonl");
  const command = defineVerify(audit).action((files, options) =>
    verify(cli, files, { ...audit.opts(), ...options }),
  );
  examples(
    command,
    "meshctl auth audit verify checkpoint.jsonl",
    "meshctl auth audit verify --log operators /var/log/ironmesh-audit.log",
  );
};

async function verify(
  cli: CommandContext,
  files: readonly string[],
  options: VerifyOptions,
): Promise<void> {
  const logs = options.log === undefined ? AUDIT_LOGS : [options.log];
  const all = new Map(
    logs.map((log): [AuditLogName, Evidence] => [log, { checkpoints: [], leaves: new Map() }]),
  );
  for (const file of files)
    await readEvidence(file, all).catch((cause: unknown) => {
      throw cause instanceof CommandFailure
        ? cause
        : usage(`cannot read ${file}: ${messageOf(cause)}`);
    });
  requireCheckpoints(all);
  const client = auditSource(clientOf(cli, options));
  const current = (await client.auditCheckpoints()).map(openCheckpoint);
  const failed: string[] = [];
  const report = (log: string, text: string) => cli.terminal.out(`${log}: ${text}`);
  for (const [log, evidence] of all) {
    const own = current.find((one) => one?.log === log);
    const downloaded = await downloadLog(client, log);
    const result = downloaded.ok ? resultOf(downloaded.value, own, evidence, options) : downloaded;
    if (!result.ok) failed.push(log);
    report(log, result.ok ? `ok: ${result.value}` : `FAILED: ${result.error}`);
    for (const restore of downloaded.ok ? downloaded.value.restores : [])
      report(log, `the server records a restore at ${restore}`);
  }
  if (failed.length > 0)
    throw new CommandFailure(
      `the audit log failed verification: ${failed.join(", ")}`,
      "preserve these files, and see /usr/share/doc/ironmesh/docs/tasks/audit.md#if-verification-fails",
    );
}

/** A wrong file is no sign of tampering. */
function requireCheckpoints(all: ReadonlyMap<string, Evidence>): void {
  for (const [log, { checkpoints }] of all)
    if (checkpoints.length === 0)
      throw new CommandFailure(
        `cannot verify the log ${log}: the files have no checkpoint of it`,
        "add the unchanged output of `meshctl auth audit checkpoint`, or select another log with --log",
      );
}

function resultOf(
  log: RetainedTree,
  current: Checkpoint | undefined,
  evidence: Evidence,
  { allowDropped }: VerifyOptions,
): Result<string, string> {
  const { checkpoints } = evidence;
  if (current === undefined) return err("the server's checkpoint is missing or invalid");
  const problem = verifyLog(log, current, evidence);
  if (problem !== undefined) return err(problem);
  const dropped = allowDropped ? 0 : countDropped(log, evidence);
  if (dropped > 0)
    return err(
      `retention has dropped ${dropped} records since the checkpoint, and the files lack them; add their export, or pass --allow-dropped`,
    );
  const first = log.before.size;
  const covered = checkpoints.reduce((most, { tree }) => Math.max(most, tree.size), first) - first;
  return ok(
    `${covered} records verified, ${log.leaves.length - covered} newer than the checkpoint, ${first} dropped by retention`,
  );
}

/** Skips other lines, and the text before a record, such as a syslog header. */
async function readEvidence(file: string, all: ReadonlyMap<string, Evidence>): Promise<void> {
  let number = 0;
  for await (const text of readLines(file)) {
    number++;
    const line = text.slice(text.indexOf('{"id":')).trimEnd();
    const record = parseAuditJson(line);
    const evidence = all.get(record?.log ?? "");
    if (record === undefined || evidence === undefined) continue;
    const { event, index } = record;
    if (event === "checkpoint") {
      const checkpoint = openCheckpoint(record);
      if (checkpoint === undefined)
        throw new CommandFailure(
          `${file}:${number}: the checkpoint's signature is invalid`,
          "use an unchanged copy of the file",
        );
      evidence.checkpoints.push(checkpoint);
    } else if (typeof index === "number")
      evidence.leaves.set(
        index,
        (evidence.leaves.get(index) ?? new Set<string>()).add(leafHash(line)),
      );
  }
}

/** The file may have any size. Unlike this function, node:readline has no limit for a line. */
async function* readLines(file: string): AsyncIterable<string> {
  let open = "";
  for await (const chunk of readTextChunks(file)) {
    const [first = "", ...others] = chunk.split("\n");
    const lines = [open + first, ...others];
    open = lines.pop() ?? "";
    yield* lines;
    if (open.length > SMALL_FILE_BYTES_MAX)
      throw new CommandFailure(
        `${file} has a line of more than ${SMALL_FILE_BYTES_MAX} characters`,
      );
  }
  yield open;
}
