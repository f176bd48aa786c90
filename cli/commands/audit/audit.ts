// `meshctl auth audit`: prints the config server's audit log.

import { Option } from "commander";
import { AUDIT_LOGS, type FieldChange } from "#agent/api/operator/audit.ts";
import { duration } from "#agent/api/options/duration-type.ts";
import { wholeNumber } from "#agent/api/options/option-table.ts";
import { usage } from "#cli/base/failure.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
  parser,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";
import { addAuditExport } from "./export.ts";
import { addAuditProve } from "./prove.ts";
import { addAuditVerify } from "./verify.ts";

/** The server's limit per request. */
const LIMIT_MAX = 1_000;

export const addAudit: AddCommand = (program, cli) => {
  const command = program
    .command("audit")
    .summary("show the audit log, newest entry first")
    .enablePositionalOptions()
    .option(
      "--limit <count>",
      "maximum number of entries, up to 1000",
      parser("--limit", wholeNumber(1, LIMIT_MAX)),
      50,
    )
    .addOption(
      new Option("--log <name>", "show only this log; the default omits certificates").choices(
        AUDIT_LOGS,
      ),
    )
    .option("--user <operator>", "show only this operator's entries")
    .option("--match <text>", "show only entries that contain this text, such as `shop/`")
    .option(
      "--since <time>",
      "show only entries since this time, such as 90m, 24h or 2026-01-31T12:00Z",
    )
    .option("--changes", "show the changed fields below each resource")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { log, user, match: text, since } = options;
      const sinceMs = since === undefined ? undefined : parseSince(since, cli.terminal.nowMs());
      const filter = { log, user, text, sinceMs };
      const response = await clientOf(cli, options).v1.audit.$get({
        query: { limit: options.limit, ...filter },
      });
      const { records } = response;
      await print(cli.terminal, options.output, records, () => ({
        columns: ["time", "version", "user", "action"],
        rows: records.flatMap(({ time, version, user, action, changes = [] }) => [
          [time.slice(0, 19), String(version), user, action],
          ...(options.changes === true ? changes.map((one) => ["", "", "", changeText(one)]) : []),
        ]),
        empty:
          (log ?? user ?? text ?? since) === undefined
            ? "nothing was changed yet"
            : "no record matches",
      }));
    });
  for (const add of [addAuditExport, addAuditVerify, addAuditProve]) add(command, cli);
  examples(
    command,
    "meshctl auth audit",
    "meshctl auth audit --match shop/ --since 24h --changes",
    "meshctl auth audit export > audit.jsonl",
  );
};

function parseSince(text: string, nowMs: number): number {
  const ago = duration("0s", "9999d").parse(text);
  const ms = ago !== undefined ? nowMs - ago : /^\d{4}-/.test(text) ? Date.parse(text) : Number.NaN;
  if (Number.isNaN(ms))
    throw usage("--since must be a duration such as 24h, or a time such as 2026-01-31T12:00Z");
  return Math.max(0, Math.floor(ms));
}

const changeText = ({ path, before, after }: FieldChange): string =>
  (before ?? after) === undefined
    ? `  ${path}`
    : `  ${path}: ${before ?? "(none)"} -> ${after ?? "(none)"}`;
