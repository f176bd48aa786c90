// Implements `meshctl policy quota`: lists the used and remaining tokens of mesh-wide rate limits.
import type { QuotaRow } from "#agent/api/operator/quotas.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  type OutputOptions,
  type ServerOptions,
  withOutput,
  withServer,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { clean, print, shortDuration } from "#cli/output/output.ts";

interface QuotaOptions extends OutputOptions, ServerOptions {
  readonly consumer?: string;
}

export const addQuota: AddCommand = (program, cli) => {
  const command = program
    .command("quota")
    .summary("show each consumer's use of mesh-wide rate limits")
    .description(
      "Lists the used and remaining tokens of each consumer of the RateLimits with `scope: MESH`, the most used first. A header's value appears as the start of its SHA-256 hash. The names of consumers need the tap role of the limit's namespace.",
    )
    .argument("[limit]", "show only limits whose name contains this text")
    .option("--consumer <text>", "show only consumers whose name contains this text")
    .action((limit: string | undefined, options: QuotaOptions) => quota(cli, limit, options));
  withServer(withOutput(command));
  examples(
    command,
    "meshctl policy quota",
    "meshctl policy quota shop/api --consumer alice",
    "meshctl policy quota -o json",
  );
};

async function quota(
  cli: CommandContext,
  limit: string | undefined,
  options: QuotaOptions,
): Promise<void> {
  const { consumer } = options;
  const usage = await clientOf(cli, options).quotas({ limit, consumer });
  await print(cli.terminal, options.output, usage, () => ({
    columns: ["limit", "rate", "consumer", "used", "remaining", "per second", "denied", "full in"],
    rows: usage.rows.map(cellsOf),
    empty:
      (limit ?? consumer) === undefined
        ? "No RateLimit has `scope: MESH`."
        : "No limit or consumer matches.",
  }));
  if (options.output === "table") for (const note of usage.notes) cli.terminal.err(clean(note));
}

const cellsOf = (row: QuotaRow): string[] => [
  clean(row.limit),
  clean(row.isDryRun ? `${row.rate} (dry run)` : row.rate),
  clean(row.consumer),
  ...[row.used, row.remaining, row.tokensPerSecond, row.denied].map(String),
  row.used === 0 ? "-" : shortDuration(row.fullInMs),
];
