// The command table of `meshctl`, and the one place that turns errors into messages and exit codes:
// 0 for success, 1 for a failure or a finding, 2 for a usage error or a failed `diff` or `explain`.

import { Command, CommanderError, type CommandUnknownOpts } from "commander";
import { stackOf } from "#agent/base/errors.ts";
import { VERSION } from "#agent/base/release.ts";
import { COMMIT } from "#agent/io/commit.ts";
import { CommandFailure, EXIT_FAILED, EXIT_USAGE } from "./base/failure.ts";
import { linesOf } from "./base/safe-text.ts";
import type { Terminal } from "./base/terminal.ts";
import type { AddCommand, CommandContext } from "./client/command-context.ts";
import { addCa } from "./commands/admin/ca.ts";
import { addContext } from "./commands/admin/context.ts";
import { addGrant } from "./commands/admin/grant.ts";
import { addHostCommands } from "./commands/admin/host.ts";
import { addJoinRule } from "./commands/admin/join-rule.ts";
import { addLogin } from "./commands/admin/login.ts";
import { addOidc } from "./commands/admin/oidc.ts";
import { addOperator } from "./commands/admin/operator.ts";
import { addPipeline } from "./commands/admin/pipeline.ts";
import { addServer } from "./commands/admin/server.ts";
import { addToken } from "./commands/admin/token.ts";
import { addLogout, addWhoami } from "./commands/admin/whoami.ts";
import { addAudit } from "./commands/audit/audit.ts";
import { addClusterCheck, addClusterList, addDisconnect } from "./commands/cluster/cluster.ts";
import { addConnect } from "./commands/cluster/connect.ts";
import { addPartnerConnect } from "./commands/cluster/partner-connect.ts";
import { addPartnerDisconnect, addPartnerList } from "./commands/cluster/partners.ts";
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
import { addDashboard } from "./commands/observe/dashboard.ts";
import { addEdges } from "./commands/observe/edges.ts";
import { addExplain } from "./commands/observe/explain.ts";
import { addQuota } from "./commands/observe/quota.ts";
import { addStat } from "./commands/observe/stat.ts";
import { addStatus } from "./commands/observe/status.ts";
import { addLogs, addTap } from "./commands/observe/tap.ts";
import { addTop } from "./commands/observe/top.ts";
import { addPortForward } from "./commands/port-forward.ts";
import { addAccessGrant, addAccessList, addAccessRevoke } from "./commands/resources/access.ts";
import { addAdopt } from "./commands/resources/adopt.ts";
import { addApply } from "./commands/resources/apply.ts";
import { addDelete } from "./commands/resources/delete.ts";
import { addDescribe } from "./commands/resources/describe.ts";
import { addDiff } from "./commands/resources/diff.ts";
import { addGet } from "./commands/resources/get.ts";
import { addImport } from "./commands/resources/import.ts";
import { addPlugin } from "./commands/resources/plugin.ts";
import { addPolicySuggest } from "./commands/resources/policy-suggest.ts";
import { addPolicyTest } from "./commands/resources/policy-test.ts";
import { addRollout } from "./commands/resources/rollout.ts";
import { addSchema } from "./commands/resources/schema.ts";
import { addSecret } from "./commands/resources/secret.ts";
import { addUndo } from "./commands/resources/undo.ts";
import { addValidate } from "./commands/resources/validate.ts";
import { addVersion } from "./commands/version.ts";
import { type CommandHelp, examples, helpOf, styleHelp } from "./help/help.ts";
import { requireKnownCommand } from "./help/unknown-command.ts";
import { rejectHostOnly } from "./host-only.ts";
import type { Programs } from "./options/programs.ts";
import { colours } from "./output/output.ts";

/** A command that only has subcommands. */
const noun =
  (name: string, summary: string, groups: CommandGroups): AddCommand =>
  (program, cli) =>
    addGroups(program.command(name).summary(summary), groups, cli);

/** Commands by their heading in the help. */
type CommandGroups = Readonly<Record<string, readonly AddCommand[]>>;

function addGroups(parent: Command, groups: CommandGroups, cli: CommandContext): void {
  for (const [heading, commands] of Object.entries(groups)) {
    parent.commandsGroup(`${heading}:`);
    for (const add of commands) add(parent, cli);
  }
}

const addAuth = noun("auth", "log in, manage operators, and read the audit log", {
  "Your login": [addLogin, addWhoami, addContext, addLogout],
  "All operators": [addOperator, addOidc, addPipeline, addAudit],
});
const addHost = noun("host", "manage hosts, their join tokens and their grants", {
  "With your login": [addHostCommands, addToken, addJoinRule, addGrant, addMembers],
  "On the host, as root": [addRedirect, addRenew, addReconnect, addLeave],
});
const addPartner = noun("partner", "manage federation with other meshes and SPIFFE trust domains", {
  Commands: [addPartnerConnect, addPartnerList, addPartnerDisconnect],
});
const addCluster = noun("cluster", "manage the connections to Kubernetes, Istio and other meshes", {
  Kubernetes: [addConnect, addClusterList, addClusterCheck, addDisconnect],
  Federation: [addPartner],
});
const addResource = noun("resource", "validate, import or undo resources, and manage secrets", {
  Files: [addValidate, addSchema, addImport, addPlugin],
  "Stored resources": [addUndo, addSecret],
});
const addAccess = noun("access", "grant, list and revoke people's access to services", {
  Commands: [addAccessGrant, addAccessList, addAccessRevoke],
});
const addPolicy = noun("policy", "propose and test policies, admit people, and show quotas", {
  Commands: [addPolicySuggest, addPolicyTest, addAccess, addQuota],
});

/**
 * In the order of `meshctl --help`, which lists at most 30. Put a new command under a noun. The
 * client for macOS and Windows has each command, unless cli/host-only.ts lists it.
 */
const GROUPS: Readonly<Record<string, Readonly<Record<string, AddCommand>>>> = {
  "Get started": { demo: addDemo, server: addServer, join: addJoin, adopt: addAdopt },
  "Manage resources": {
    apply: addApply,
    get: addGet,
    describe: addDescribe,
    delete: addDelete,
    diff: addDiff,
    rollout: addRollout,
    policy: addPolicy,
    resource: addResource,
  },
  "Observe traffic": {
    dashboard: addDashboard,
    stat: addStat,
    edges: addEdges,
    top: addTop,
    tap: addTap,
    logs: addLogs,
  },
  Troubleshoot: {
    status: addStatus,
    check: addCheck,
    explain: addExplain,
    config: addConfig,
    "port-forward": addPortForward,
  },
  "Operate the mesh": {
    auth: addAuth,
    host: addHost,
    cluster: addCluster,
    ca: addCa,
    upgrade: addUpgrade,
    agent: addAgent,
    containers: addContainers,
  },
  Other: { version: addVersion, completion: addCompletion },
};

/** Defining all commands takes longer than running most, so a known one is defined alone. */
function groupsFor(name: string): CommandGroups {
  const groups = Object.entries(GROUPS);
  // A completion script lists all commands.
  const isAlone = name !== "completion" && groups.some(([, all]) => Object.hasOwn(all, name));
  const needed = ([key, add]: [string, AddCommand]) => (!isAlone || key === name ? [add] : []);
  return Object.fromEntries(
    groups.map(([heading, all]) => [heading, Object.entries(all).flatMap(needed)]),
  );
}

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
    const words = args[0] === "help" ? [...args.slice(1), "--help"] : [...args];
    const program = programOf(cli, words[0]);
    if (programs.isClientOnly) rejectHostOnly(treeOf(program), words);
    requireKnownCommand(program, words, treeOf(program));
    await program.parseAsync(words, { from: "user" });
    return exitCode;
  } catch (error) {
    return Math.max(exitCode, await reportFailure(error, terminal));
  }
}

function programOf(cli: CommandContext, firstWord = ""): Command {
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
  addGroups(program, groupsFor(firstWord), cli);
  for (const command of treeOf(program)) {
    styleHelp(command);
    command.exitOverride().configureOutput({
      writeOut: (text) => terminal.out(linesOf(text)),
      writeErr: (text) => terminal.err(linesOf(text)),
      // An error quotes the arguments.
      outputError: (text) => terminal.err(text.trimEnd().split(/\n(?=\(Did you mean .*$)/)),
      getOutHasColors: () => terminal.isColour,
      getErrHasColors: () => terminal.isColour,
    });
  }
  return program;
}

/** The help of all commands, for generated documents. No command runs, so none needs a context. */
export const meshctlHelp = (): CommandHelp => helpOf(programOf({} as CommandContext));

const treeOf = (command: CommandUnknownOpts): CommandUnknownOpts[] => [
  command,
  ...command.commands.flatMap(treeOf),
];

/** The top-level error handler: prints the error and resolves to the exit code. */
export async function reportFailure(error: unknown, terminal: Terminal): Promise<number> {
  // commander has already printed the error. Its exit code is 1, but ours for usage errors is 2.
  if (error instanceof CommanderError) return error.exitCode === 0 ? 0 : EXIT_USAGE;
  const { red } = await colours(terminal.isColour);
  if (error instanceof CommandFailure) {
    terminal.err(linesOf(`${red("error:")} ${error.message}`));
    if (error.hint !== undefined) terminal.err(error.hint);
    return error.exitCode;
  }
  if (error instanceof Error && !isBug(error)) {
    terminal.err(`${red("error:")} ${error.message}`);
    if ("hint" in error) terminal.err(String(error.hint));
  } else terminal.err(`${red("bug:")} ${stackOf(error)}`.split(/\n(?= +at )/));
  return EXIT_FAILED;
}

/**
 * A plain Error, or one with `code` or `hint`, describes a problem of this host. TypeErrors and the
 * like are our bugs.
 */
const isBug = (error: Error): boolean =>
  error.constructor !== Error && !("code" in error) && !("hint" in error);
