// Implements `meshctl check`: diagnoses this host and prints each finding with its remedy.
import { existsSync } from "node:fs";
import type { Command } from "commander";
import { messageOf } from "../../../agent/base/errors.ts";
import { EXIT_FAILED } from "../../base/failure.ts";
import { readSecret } from "../../base/secret.ts";
import type { Terminal } from "../../base/terminal.ts";
import { NO_AGENT } from "../../check/checks/agent.ts";
import { findingsOf } from "../../check/checks/all-checks.ts";
import { readFacts } from "../../check/read-facts.ts";
import { reportText } from "../../check/report.ts";
import {
  type AddCommand,
  type CommandContext,
  examples,
  type OutputOptions,
  withOutput,
} from "../../client/command-context.ts";
import { countsOf, type Finding } from "../../host/finding.ts";
import { print } from "../../output/output.ts";
import { AGENT_CONFIG } from "../../service/unit-files.ts";
import { warningFor } from "../../token-argument.ts";

interface CheckOptions extends OutputOptions {
  readonly stateDir?: string;
  readonly adminSocket?: string;
  readonly config?: string;
  readonly token?: string;
  readonly tokenFile?: string;
  readonly problems?: true;
}

export const addCheck: AddCommand = (program, cli) => {
  const command: Command = program
    .command("check")
    .summary("what is wrong with this host, and what to do")
    .description(
      "Looks at this host, its kernel, firewall, clock, names and keys, its agent and its config server; changes nothing, takes at most 3 s. Each finding that is not ok says what to do. Exit code 1 if there is an error. Also on a host that has not joined, and without root: what could not be looked at is told.",
    )
    .option(
      "--token <->",
      "before joining: also look at the config server of a token, which is not used; it comes from standard input or a prompt",
    )
    .option("--token-file <file>", "the same, from a file that its owner alone can read")
    .option("--problems", "tell only what is not ok, and counts")
    .option("--state-dir <dir>", "of an agent that runs with another one")
    .option("--admin-socket <path>", "of an agent that runs with another one")
    .option(
      "--config <file>",
      `options of the agent (default: what runs here, else ${AGENT_CONFIG})`,
    )
    .action((options: CheckOptions) => check(cli, options));
  withOutput(command);
  examples(
    command,
    "meshctl check",
    "meshctl check --token -",
    "meshctl check --problems",
    "meshctl check -o json",
  );
};

async function check(cli: CommandContext, options: CheckOptions): Promise<void> {
  const { terminal } = cli;
  const token = await tokenOf(terminal, options);
  const findings = await findingsHere(cli, agentArgsOf(options), token);
  const counts = countsOf(findings);
  if (counts.error > 0) cli.setExitCode(EXIT_FAILED);
  const isTable = options.output === "table";
  if (!isTable)
    return print(terminal, options.output, { findings, counts }, () => ({
      columns: [],
      rows: [],
      empty: "",
    }));
  const onlyProblems = options.problems === true;
  terminal.out(await reportText(findings, { onlyProblems, isColour: terminal.isColour }));
}

async function tokenOf(
  terminal: Terminal,
  { token: arg, tokenFile }: CheckOptions,
): Promise<string | undefined> {
  if (arg === undefined && tokenFile === undefined) return undefined;
  const isInline = arg !== undefined && arg !== "-";
  const token = isInline ? arg.trim() : await readSecret(terminal, "join token", tokenFile);
  const warning = warningFor("meshctl check --token", arg, token);
  if (warning !== undefined) terminal.err(warning);
  return token;
}

/** Converts the options to arguments of `meshctl agent`. */
const agentArgsOf = ({ stateDir, adminSocket, config }: CheckOptions): readonly string[] => [
  ...(config === undefined ? [] : ["--config", config]),
  ...(stateDir === undefined ? [] : ["--state-dir", stateDir]),
  ...(adminSocket === undefined ? [] : ["--admin-socket", adminSocket]),
];

async function findingsHere(
  cli: Pick<CommandContext, "programs" | "terminal">,
  typed: readonly string[],
  token: string | undefined,
): Promise<readonly Finding[]> {
  const isInstalled = typed.length === 0 && existsSync(AGENT_CONFIG);
  const args = isInstalled ? ["--config", AGENT_CONFIG] : typed;
  const facts = await readFacts(cli, { args, ...(token === undefined ? {} : { token }) });
  return findingsOf(facts);
}

/**
 * Runs the check after a join, and prints only problems and a summary. `agent` states whether one
 * should be running by now. A failure of the check itself does not undo the join.
 */
export async function printHostProblems(
  cli: Pick<CommandContext, "programs" | "terminal">,
  typed: readonly string[],
  agent: "here" | "to_come",
): Promise<void> {
  const { terminal } = cli;
  try {
    const all = await findingsHere(cli, typed, undefined);
    const findings = agent === "here" ? all : all.filter(({ check }) => check !== NO_AGENT);
    const text = await reportText(findings, { onlyProblems: true, isColour: terminal.isColour });
    terminal.err(`this host was checked: ${text}`);
  } catch (error) {
    const why = messageOf(error);
    terminal.err(`this host has joined, but could not be checked: ${why}; try \`meshctl check\``);
  }
}
