// Implements `meshctl check`: diagnoses this host and prints each finding with its remedy.
import type { Command } from "commander";
import { messageOf } from "#agent/base/errors.ts";
import { EXIT_FAILED } from "#cli/base/failure.ts";
import { readSecret } from "#cli/base/secret.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { NO_AGENT } from "#cli/check/checks/agent.ts";
import { findingsOf } from "#cli/check/checks/all-checks.ts";
import { readFacts } from "#cli/check/read-facts.ts";
import { reportLines } from "#cli/check/report.ts";
import {
  type AddCommand,
  type CommandContext,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { countsOf, type Finding } from "#cli/host/finding.ts";
import { print } from "#cli/output/output.ts";
import { orInstalledConfig } from "#cli/service/agent-args.ts";
import { AGENT_CONFIG } from "#cli/service/unit-files.ts";
import { warningFor } from "#cli/token-argument.ts";

const defineCheck = (program: Command) =>
  program
    .command("check")
    .summary("diagnose this host and suggest fixes")
    .description(
      "Checks this host's kernel, firewall, clock, DNS, keys, agent and config server. It changes nothing. Each warning and error comes with a next step. It also runs before a join, and without root, where it lists the checks that it skipped. Exits with 1 if it finds an error.",
    )
    .option(
      "--token <->",
      "read a join token from standard input or a prompt, and check its config server; the token stays unused",
    )
    .option(
      "--token-file <file>",
      "like --token, but read the token from a file that only its owner can access",
    )
    .option("--problems", "print only warnings, errors and the totals")
    .option("--state-dir <dir>", "state directory of the agent, if it is not the default")
    .option("--admin-socket <path>", "path of the agent's admin socket, if it is not the default")
    .option(
      "--config <file>",
      `configuration file of the agent (default: the running agent's options, or ${AGENT_CONFIG})`,
    )
    .addOption(outputOption());
type CheckOptions = OptionsOf<typeof defineCheck>;

export const addCheck: AddCommand = (program, cli) => {
  const command = defineCheck(program).action((options) => check(cli, options));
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
  if (!isTable) return print(terminal, options.output, { findings, counts });
  const onlyProblems = options.problems === true;
  terminal.out(await reportLines(findings, { onlyProblems, isColour: terminal.isColour }));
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
  const args = orInstalledConfig(typed);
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
    const [counts, ...lines] = await reportLines(findings, {
      onlyProblems: true,
      isColour: terminal.isColour,
    });
    terminal.err([`this host was checked: ${counts}`, ...lines]);
  } catch (error) {
    const why = messageOf(error);
    terminal.err(`this host has joined, but could not be checked: ${why}; try \`meshctl check\``);
  }
}
