// The command table of `meshctl`, and the one place that turns errors into messages and exit codes:
// 0 for success, 1 for a failure or differences found, 2 for a usage error.

import { Command, CommanderError } from "commander";
import { stackOf } from "../agent/base/errors.ts";
import { CommandFailure, EXIT_FAILED, EXIT_USAGE } from "./base/failure.ts";
import type { Terminal } from "./base/terminal.ts";
import { COMMIT, VERSION } from "./base/version.ts";
import type { AddCommand, CommandContext } from "./client/command-context.ts";
import { addExpel } from "./commands/admin/expel.ts";
import { addGrant } from "./commands/admin/grant.ts";
import { addHost } from "./commands/admin/host.ts";
import { addLogin } from "./commands/admin/login.ts";
import { addOidc } from "./commands/admin/oidc.ts";
import { addOperator } from "./commands/admin/operator.ts";
import { addServer } from "./commands/admin/server.ts";
import { addToken } from "./commands/admin/token.ts";
import { addLogout, addWhoami } from "./commands/admin/whoami.ts";
import { addCompletion } from "./commands/completion.ts";
import { addDemo } from "./commands/demo.ts";
import { addAgent } from "./commands/host/agent.ts";
import { addCheck } from "./commands/host/check.ts";
import { addConfig } from "./commands/host/config.ts";
import { addContainers } from "./commands/host/containers.ts";
import { addJoin } from "./commands/host/join.ts";
import { addLeave } from "./commands/host/leave.ts";
import { addMembers } from "./commands/host/members.ts";
import { addRedirect } from "./commands/host/redirect.ts";
import { addRenew } from "./commands/host/renew.ts";
import { addUpgrade } from "./commands/host/upgrade.ts";
import { addAudit } from "./commands/observe/audit.ts";
import { addDashboard } from "./commands/observe/dashboard.ts";
import { addEdges } from "./commands/observe/edges.ts";
import { addExplain } from "./commands/observe/explain.ts";
import { addStat } from "./commands/observe/stat.ts";
import { addStatus } from "./commands/observe/status.ts";
import { addLogs, addTap } from "./commands/observe/tap.ts";
import { addTop } from "./commands/observe/top.ts";
import { addAdopt } from "./commands/resources/adopt.ts";
import { addApply } from "./commands/resources/apply.ts";
import { addDelete } from "./commands/resources/delete.ts";
import { addDiff } from "./commands/resources/diff.ts";
import { addGet } from "./commands/resources/get.ts";
import { addImport } from "./commands/resources/import.ts";
import { addRollout } from "./commands/resources/rollout.ts";
import { addSecret } from "./commands/resources/secret.ts";
import { addUndo } from "./commands/resources/undo.ts";
import { addValidate } from "./commands/resources/validate.ts";
import { addVersion } from "./commands/version.ts";
import type { Programs } from "./options/programs.ts";
import { cleanLines, colours } from "./output/output.ts";

const COMMANDS: readonly AddCommand[] = [
  addDemo,
  addAgent,
  addServer,
  addJoin,
  addLeave,
  addExpel,
  addLogin,
  addLogout,
  addWhoami,
  addAdopt,
  addImport,
  addApply,
  addGet,
  addDelete,
  addUndo,
  addDiff,
  addValidate,
  addStatus,
  addExplain,
  addCheck,
  addEdges,
  addStat,
  addTop,
  addTap,
  addLogs,
  addRollout,
  addDashboard,
  addMembers,
  addConfig,
  addRedirect,
  addContainers,
  addRenew,
  addUpgrade,
  addToken,
  addGrant,
  addHost,
  addSecret,
  addOperator,
  addOidc,
  addAudit,
  addVersion,
  addCompletion,
];

/** `args` are the arguments after `meshctl`. Resolves to the exit code. */
export async function runCli(
  args: readonly string[],
  terminal: Terminal,
  programs: Programs,
): Promise<number> {
  let exitCode = 0;
  const cli: CommandContext = {
    terminal,
    programs,
    setExitCode: (code) => {
      exitCode = code;
    },
  };
  try {
    await programOf(cli).parseAsync([...args], { from: "user" });
    return exitCode;
  } catch (error) {
    return reportFailure(error, terminal);
  }
}

function programOf(cli: CommandContext): Command {
  const { terminal } = cli;
  const program = new Command("meshctl")
    .description("Ironmesh: a service mesh for VMs and bare metal, in Istio's resource language.")
    .version(`meshctl ${VERSION} (${COMMIT})`, "-V, --version")
    // An option after a command's name belongs to that command.
    .enablePositionalOptions()
    .showHelpAfterError("(--help shows what there is)")
    .addHelpText(
      "after",
      "\nExamples:\n  meshctl demo\n  meshctl apply -f canary.yaml --wait\n  meshctl status\n  meshctl config routes",
    );
  for (const add of COMMANDS) add(program, cli);
  for (const command of treeOf(program)) {
    command.exitOverride().configureOutput({
      writeOut: (text) => terminal.out(text.trimEnd()),
      writeErr: (text) => terminal.err(text.trimEnd()),
      getOutHasColors: () => terminal.isColour,
      getErrHasColors: () => terminal.isColour,
    });
  }
  return program;
}

const treeOf = (command: Command): Command[] => [command, ...command.commands.flatMap(treeOf)];

/** The top-level error handler: prints the error and resolves to the exit code. */
export async function reportFailure(error: unknown, terminal: Terminal): Promise<number> {
  // commander has already printed the error. Its exit code is 1, but ours for usage errors is 2.
  if (error instanceof CommanderError) return error.exitCode === 0 ? 0 : EXIT_USAGE;
  const { red } = await colours(terminal.isColour);
  if (error instanceof CommandFailure) {
    terminal.err(`${red("error:")} ${cleanLines(error.message)}`);
    if (error.next !== undefined) terminal.err(cleanLines(error.next));
    return error.exitCode;
  }
  if (error instanceof Error && !isBug(error)) {
    terminal.err(`${red("error:")} ${cleanLines(error.message)}`);
    if ("next" in error) terminal.err(cleanLines(String(error.next)));
  } else terminal.err(`${red("bug:")} ${stackOf(error)}`);
  return EXIT_FAILED;
}

/**
 * A plain Error, or one with `code` or `next`, describes a problem of this host. TypeErrors and the
 * like are our bugs.
 */
const isBug = (error: Error): boolean =>
  error.constructor !== Error && !("code" in error) && !("next" in error);
