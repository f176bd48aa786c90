// Implements `meshctl apply`: validates resource files and stores them atomically on the config
// server.
import type { Command } from "commander";
import type { ApplyResponse } from "../../../agent/api/operator/operator-api.ts";
import { parseDuration } from "../../../agent/api/schema/duration.ts";
import { usage } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  type FileOptions,
  type OutputOptions,
  type ServerOptions,
  withFiles,
  withOutput,
  withServer,
} from "../../client/command-context.ts";
import { Refusal, type ServerClient } from "../../client/server-client.ts";
import { DISCONNECTED_TEXT, waitForAgents } from "../../client/wait-for-agents.ts";
import { examples } from "../../help/help.ts";
import { clean, print } from "../../output/output.ts";
import { printProblems, readValidFiles } from "../resource-files.ts";

const DEFAULT_WAIT_MS = 30_000;

type ApplyOptions = ChangeOptions & FileOptions;
export interface ChangeOptions extends OutputOptions, ServerOptions {
  readonly dryRun?: true;
  readonly force?: true;
  /** Timeout in milliseconds, or true for the default. */
  readonly wait?: number | true;
}

export const addApply: AddCommand = (program, cli) => {
  const command = program
    .command("apply")
    .summary("create or update resources from files")
    .description(
      "Creates or updates all resources in the files atomically. It validates them first, and reports each problem with its file and line.",
    )
    .action((options: ApplyOptions) => apply(cli, options));
  withServer(withOutput(withFiles(withChangeOptions(command))));
  examples(
    command,
    "meshctl apply -f canary.yaml --wait",
    "meshctl apply -f mesh/ --dry-run",
    "cat policy.yaml | meshctl apply -f -",
  );
};

export const withChangeOptions = (command: Command): Command =>
  command
    .option("--dry-run", "validate on the server and show the changes, without storing them")
    .option(
      "--force",
      "store the change even if a writer's resource would exceed its role, or an agent cannot enforce it and would deny more traffic",
    )
    .option(
      "--wait [duration]",
      "wait until all connected agents have applied the change, for at most this long (default: 30s)",
      parseWait,
    );

function parseWait(text: string): number {
  const parsed = parseDuration(text);
  if (!parsed.ok) throw usage(`--wait ${parsed.error}`);
  return parsed.value;
}

async function apply(cli: CommandContext, options: ApplyOptions): Promise<void> {
  const { terminal } = cli;
  const { resources, locate } = await readValidFiles(options.filename, terminal);
  const client = clientOf(cli, options);
  const isDryRun = options.dryRun === true;
  const isForced = options.force === true;
  const applied = await client.apply(resources, { isDryRun, isForced }).catch((error: unknown) => {
    throw error instanceof Refusal ? error.located(locate) : error;
  });
  await printProblems(applied.warnings.map(locate), terminal);
  await showApplied(cli, client, applied, options);
}

/** Prints the results, and waits for the agents if `--wait` is given. */
export async function showApplied(
  { terminal }: CommandContext,
  client: ServerClient,
  applied: ApplyResponse,
  options: ChangeOptions,
): Promise<void> {
  const isDryRun = options.dryRun === true;
  await print(terminal, options.output, applied, () => tableOf(applied, isDryRun));
  if (isDryRun || options.wait === undefined) return;
  const timeoutMs = options.wait === true ? DEFAULT_WAIT_MS : options.wait;
  const { agents, tookMs, disconnected, missing } = await waitForAgents(
    client,
    applied.version,
    timeoutMs,
    terminal,
  );
  terminal.err(
    `${agents} connected ${agents === 1 ? "agent runs" : "agents run"} version ${applied.version} after ${tookMs} ms`,
  );
  for (const text of missing) terminal.err(`warning: ${clean(text)}`);
  if (disconnected.length > 0) terminal.err(`${DISCONNECTED_TEXT}: ${disconnected.join(", ")}`);
}

const tableOf = ({ results }: ApplyResponse, isDryRun: boolean) => ({
  columns: ["kind", "namespace", "name", "change"],
  rows: results.map(({ ref, change }) => {
    const [, kind = "", namespace = "", name = ""] = ref.split("/");
    return [kind, namespace, name, isDryRun ? `${change} (dry run)` : change];
  }),
  empty: "nothing to do",
});
