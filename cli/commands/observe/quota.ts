// Implements `meshctl policy quota`: lists the used and remaining tokens of mesh-wide rate limits.
import type { QuotaRow } from "#agent/api/operator/quotas.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";

export const addQuota: AddCommand = (program, cli) => {
  const command = program
    .command("quota")
    .summary("show each consumer's use of mesh-wide rate limits")
    .description(
      "Lists the used and remaining tokens of each consumer of the RateLimits with `scope: MESH`, the most used first. A header's value appears as the start of its SHA-256 hash. The names of consumers need the tap role of the limit's namespace.",
    )
    .argument("[limit]", "show only limits whose name contains this text")
    .option("--consumer <text>", "show only consumers whose name contains this text")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (limit, options) => {
      const { consumer } = options;
      const usage = await clientOf(cli, options).v1.quotas.$get({ query: { limit, consumer } });
      await print(cli.terminal, options.output, usage, () => ({
        columns: [
          "limit",
          "rate",
          "consumer",
          "used",
          "remaining",
          "per second",
          "denied",
          "full in",
        ],
        rows: usage.rows.map(cellsOf),
        empty:
          (limit ?? consumer) === undefined
            ? "No RateLimit has `scope: MESH`."
            : "No limit or consumer matches.",
      }));
      if (options.output === "table") for (const note of usage.notes) cli.terminal.err(note);
    });
  examples(
    command,
    "meshctl policy quota",
    "meshctl policy quota shop/api --consumer alice",
    "meshctl policy quota -o json",
  );
};

const cellsOf = (row: QuotaRow): string[] => [
  row.limit,
  row.isDryRun ? `${row.rate} (dry run)` : row.rate,
  row.consumer,
  ...[row.used, row.remaining, row.tokensPerSecond, row.denied].map(String),
  row.used === 0 ? "-" : shortDuration(row.fullInMs),
];
