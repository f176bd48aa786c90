// Implements `meshctl auth audit prove`: prints a proof of RFC 9162 2.1, which other tools can verify
// without the other records.

import { Argument, type Command, Option } from "commander";
import { AUDIT_LOGS, type AuditLogName } from "#agent/api/operator/audit.ts";
import { wholeNumber } from "#agent/api/options/option-table.ts";
import { openCheckpoint } from "#agent/audit/checkpoint.ts";
import { consistencyProof, inclusionProof } from "#agent/audit/tree.ts";
import { downloadLog, verifyLog } from "#agent/audit/verify.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  parser,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { jsonText } from "#cli/output/output.ts";
import { auditSource } from "./source.ts";

const defineProve = (audit: Command) =>
  audit
    .command("prove")
    .summary("print an inclusion or consistency proof")
    .description(
      "Prints JSON with the current checkpoint, its key, and the hashes of an RFC 9162 proof.",
    )
    .addArgument(new Argument("<log>", "name of the log").choices(AUDIT_LOGS))
    .option(
      "--index <index>",
      "prove that the log includes this record",
      parser("--index", wholeNumber(0, 1e15)),
    )
    .addOption(
      new Option("--size <count>", "prove that the log extends its checkpoint of this size")
        .argParser(parser("--size", wholeNumber(0, 1e15)))
        .conflicts("index"),
    )
    .addOption(contextOption());
type ProveOptions = OptionsOf<typeof defineProve>;

export const addAuditProve: AddCommand = (audit, cli) => {
  const command = defineProve(audit).action((log, options) =>
    prove(cli, log, { ...audit.opts(), ...options }),
  );
  examples(
    command,
    "meshctl auth audit prove operators --index 41",
    "meshctl auth audit prove operators --size 30",
  );
};

async function prove(cli: CommandContext, log: AuditLogName, options: ProveOptions): Promise<void> {
  const { index, size } = options;
  const at = index ?? size;
  if (at === undefined) throw usage("pass --index or --size");
  const client = auditSource(clientOf(cli, options));
  const invalid = (problem: string) =>
    new CommandFailure(`the log ${log} is invalid: ${problem}`, "run `meshctl auth audit verify`");
  const checkpoint = (await client.auditCheckpoints())
    .map(openCheckpoint)
    .find((one) => one?.log === log);
  if (checkpoint === undefined) throw invalid("its checkpoint is not signed");
  const downloaded = await downloadLog(client, log);
  if (!downloaded.ok) throw invalid(downloaded.error);
  const problem = verifyLog(downloaded.value, checkpoint, { checkpoints: [], leaves: new Map() });
  if (problem !== undefined) throw invalid(problem);
  const { before, leaves } = downloaded.value;
  const { note, key, tree: signed } = checkpoint;
  if (at < before.size || at > signed.size || index === signed.size || size === 0)
    throw new CommandFailure(
      `no proof exists for ${at}: the log ${log} has ${signed.size} records, and retains them from index ${before.size}`,
    );
  const tree = { before, leaves: leaves.slice(0, signed.size - before.size) };
  const proved =
    index === undefined
      ? { size, proof: consistencyProof(tree, at) }
      : {
          index,
          record: (await client.auditPage(log, at)).lines[0],
          proof: inclusionProof(tree, at),
        };
  cli.terminal.out(jsonText({ note, key, ...proved }));
}
