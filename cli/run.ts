// The command table of `meshctl`, and the one place that turns errors into messages and exit codes:
// 0 for success, 1 for a failure or differences found, 2 for a usage error or a failed `diff`.

import { Command, CommanderError } from "commander";
import { stackOf } from "#agent/base/errors.ts";
import { CommandFailure, EXIT_FAILED, EXIT_USAGE } from "./base/failure.ts";
import type { Terminal } from "./base/terminal.ts";
import { COMMIT, VERSION } from "./base/version.ts";
import type { AddCommand, CommandContext } from "./client/command-context.ts";
import { addCa } from "./commands/admin/ca.ts";
import { addContext } from "./commands/admin/context.ts";
import { addGrant } from "./commands/admin/grant.ts";
import { addHost } from "./commands/admin/host.ts";
import { addLogin } from "./commands/admin/login.ts";
import { addOidc } from "./commands/admin/oidc.ts";
import { addOperator } from "./commands/admin/operator.ts";
import { addServer } from "./commands/admin/server.ts";
import { addSpiffe } from "./commands/admin/spiffe.ts";
import { addToken } from "./commands/admin/token.ts";
import { addLogout, addWhoami } from "./commands/admin/whoami.ts";
import { addAudit } from "./commands/audit/audit.ts";
import { addCompletion } from "./commands/completion.ts";
import { addDemo } from "./commands/demo.ts";
import { addAgent } from "./commands/host/agent.ts";
import { addCheck } from "./commands/host/check.ts";
import { addConfig } from "./commands/host/config.ts";
import { addContainers } from "./commands/host/containers.ts";
import { addJoin } from "./commands/host/join.ts";
import { addLeave } from "./commands/host/leave.ts";
import { addMembers } from "./commands/host/members.ts";
import { addReconnect } from "./commands/host/reconnect.ts";
import { addRedirect } from "./commands/host/redirect.ts";
import { addRenew } from "./commands/host/renew.ts";
import { addUpgrade } from "./commands/host/upgrade.ts";
import { addLicenses } from "./commands/licenses.ts";
import { addDashboard } from "./commands/observe/dashboard.ts";
import { addEdges } from "./commands/observe/edges.ts";
import { addExplain } from "./commands/observe/explain.ts";
import { addQuota } from "./commands/observe/quota.ts";
import { addStat } from "./commands/observe/stat.ts";
import { addStatus } from "./commands/observe/status.ts";
import { addLogs, addTap } from "./commands/observe/tap.ts";
import { addTop } from "./commands/observe/top.ts";
import { addAdopt } from "./commands/resources/adopt.ts";
import { addApply } from "./commands/resources/apply.ts";
import { addDelete } from "./commands/resources/delete.ts";
import { addDescribe } from "./commands/resources/describe.ts";
import { addDiff } from "./commands/resources/diff.ts";
import { addGet } from "./commands/resources/get.ts";
import { addImport } from "./commands/resources/import.ts";
import { addPlugin } from "./commands/resources/plugin.ts";
import { addPolicy } from "./commands/resources/policy.ts";
import { addRollout } from "./commands/resources/rollout.ts";
import { addSchema } from "./commands/resources/schema.ts";
import { addSecret } from "./commands/resources/secret.ts";
import { addStage } from "./commands/resources/stage.ts";
import { addUndo } from "./commands/resources/undo.ts";
import { addValidate } from "./commands/resources/validate.ts";
import { addVersion } from "./commands/version.ts";
import { type CommandHelp, examples, helpOf, styleHelp } from "./help/help.ts";
import type { Programs } from "./options/programs.ts";
import { cleanLines, colours } from "./output/output.ts";

/** The commands by task, in the order of `meshctl --help`. */
const GROUPS: Readonly<Record<string, readonly AddCommand[]>> = {
  "Get started": [addDemo, addServer, addLogin, addToken, addJoin, addAdopt, addImport],
  "Manage resources": [
    addApply,
    addGet,
    addDescribe,
    addDelete,
    addDiff,
    addValidate,
    addSchema,
    addUndo,
    addPolicy,
    addStage,
    addRollout,
    addSecret,
    addPlugin,
  ],
  "Observe traffic": [addDashboard, addStat, addEdges, addQuota, addTop, addTap, addLogs],
  Troubleshoot: [addStatus, addCheck, addExplain, addConfig, addMembers],
  "Manage hosts": [addHost, addGrant, addUpgrade],
  "Run this host": [addAgent, addRedirect, addRenew, addReconnect, addContainers, addLeave],
  "Manage access": [
    addContext,
    addWhoami,
    addLogout,
    addOperator,
    addOidc,
    addCa,
    addSpiffe,
    addAudit,
  ],
  Other: [addVersion, addLicenses, addCompletion],
};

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
    return Math.max(exitCode, await reportFailure(error, terminal));
  }
}

function programOf(cli: CommandContext): Command {
  const { terminal } = cli;
  const program = new Command("meshctl")
    .summary("run and manage an Ironmesh service mesh")
    .description(
      "Ironmesh is a service mesh for VMs and bare metal, configured with Istio's resources. Run `meshctl COMMAND --help` for a command's options and examples.",
    )
    .version(`meshctl ${VERSION} (${COMMIT})`, "-V, --version", "print the version")
    // An option after a command's name belongs to that command.
    .enablePositionalOptions()
    .showHelpAfterError("(add --help for the usage)");
  examples(
    program,
    "meshctl demo",
    "meshctl apply -f canary.yaml --wait",
    "meshctl status",
    "meshctl host list",
  );
  for (const [heading, commands] of Object.entries(GROUPS)) {
    program.commandsGroup(`${heading}:`);
    for (const add of commands) add(program, cli);
  }
  program.helpCommand("help [command]", "show the help of a command");
  for (const command of treeOf(program)) {
    styleHelp(command);
    command.exitOverride().configureOutput({
      writeOut: (text) => terminal.out(text.trimEnd()),
      writeErr: (text) => terminal.err(text.trimEnd()),
      getOutHasColors: () => terminal.isColour,
      getErrHasColors: () => terminal.isColour,
    });
  }
  return program;
}

/** The help of all commands, for generated documents. No command runs, so none needs a context. */
export const meshctlHelp = (): CommandHelp => helpOf(programOf({} as CommandContext));

const treeOf = (command: Command): Command[] => [command, ...command.commands.flatMap(treeOf)];

/** The top-level error handler: prints the error and resolves to the exit code. */
export async function reportFailure(error: unknown, terminal: Terminal): Promise<number> {
  // commander has already printed the error. Its exit code is 1, but ours for usage errors is 2.
  if (error instanceof CommanderError) return error.exitCode === 0 ? 0 : EXIT_USAGE;
  const { red } = await colours(terminal.isColour);
  if (error instanceof CommandFailure) {
    terminal.err(`${red("error:")} ${cleanLines(error.message)}`);
    if (error.hint !== undefined) terminal.err(cleanLines(error.hint));
    return error.exitCode;
  }
  if (error instanceof Error && !isBug(error)) {
    terminal.err(`${red("error:")} ${cleanLines(error.message)}`);
    if ("hint" in error) terminal.err(cleanLines(String(error.hint)));
  } else terminal.err(`${red("bug:")} ${stackOf(error)}`);
  return EXIT_FAILED;
}

/**
 * A plain Error, or one with `code` or `hint`, describes a problem of this host. TypeErrors and the
 * like are our bugs.
 */
const isBug = (error: Error): boolean =>
  error.constructor !== Error && !("code" in error) && !("hint" in error);
