// Implements `meshctl upgrade`: upgrades or rolls back the local agent in place, or runs a canary
// upgrade of the fleet.

import { type Command, type CommandUnknownOpts, Option } from "commander";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { duration } from "#agent/api/options/duration-type.ts";
import type { AgentStatus } from "#agent/api/session/admin.ts";
import { messageOf } from "#agent/base/errors.ts";
import { VERSION } from "#agent/base/release.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { type CanaryPlan, runCanary } from "#cli/canary/canary.ts";
import { upgradeClient } from "#cli/canary/upgrade-client.ts";
import { printOutcome } from "#cli/change/outcome.ts";
import { collectRisks, requireConfirmation } from "#cli/change/risks.ts";
import { agentArgsOf, readProcess } from "#cli/check/reading/processes.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  outputOption,
  parser,
} from "#cli/client/command-context.ts";
import { adminOf, adminOption } from "#cli/client/local-agent.ts";
import { examples } from "#cli/help/help.ts";
import { parseAgentOptions } from "#cli/options/agent-options.ts";
import { findObstacles, obstacleLines, whileConfirmed } from "#cli/upgrade-check/upgrade-check.ts";

/** Shorter observations see no traffic of the new build, because agents report every 5 s. */
const STAGE_DURATION = duration("20s", "24h");
const LOCAL_OPTIONS = ["admin", "rollback", "keepBuild", "confirm"];

const defineUpgrade = (program: Command) =>
  program
    .command("upgrade")
    .summary("upgrade this host's agent, or all hosts with --canary")
    .description(
      "Replaces this host's agent with a new process of the installed executable, which reads the file of options again. The new process takes over the listening sockets and TCP connections. Other connections, such as gRPC streams, stay in the old process until they close. If the new process fails, the old one keeps serving. Exits with 6 if only a restart can apply a changed option.",
    )
    .addOption(adminOption())
    .option("--rollback", "return to the previous build, which the package keeps")
    .addOption(
      new Option(
        "--keep-build",
        "apply changed options with the running build, even if the package has installed another",
      ).conflicts("rollback"),
    )
    .option(
      "--confirm <risks>",
      "with broken-calls: upgrade although the new release denies recorded calls",
      collectRisks,
    )
    .option(
      "--canary",
      "upgrade all hosts to their installed packages in waves, and roll back if errors rise",
    )
    .option(
      "--hosts <names>",
      "with --canary: comma-separated hosts of the first wave (default: the busiest hosts)",
    )
    .option("--percent <number>", "with --canary: percentage of the hosts in the first wave", "10")
    .option(
      "--batch-percent <number>",
      "with --canary: percentage of the hosts in each later wave",
      "25",
    )
    .option("--stage-duration <duration>", "with --canary: how long to observe each wave", "2m")
    .option(
      "--max-error-increase <points>",
      "with --canary: allowed rise of an error rate, in percentage points",
      "1",
    )
    .option(
      "--min-calls <number>",
      "with --canary: minimum number of calls that the first wave must handle",
      "100",
    )
    .option("--only-canaries", "with --canary: stop after the first wave")
    .addOption(
      new Option(
        "--dry-run",
        "print the calls that this host would deny, or with --canary the waves, and change nothing",
      ).conflicts(["rollback", "keepBuild"]),
    )
    .addOption(outputOption())
    .addOption(contextOption());
type UpgradeOptions = OptionsOf<typeof defineUpgrade>;

export const addUpgrade: AddCommand = (program, cli) => {
  const command = defineUpgrade(program).action(async (options, own) => {
    refuseMixed(own, options.canary === true);
    if (options.canary !== true) return upgradeHere(cli, options);
    const plan = planOf(options);
    const client = upgradeClient(clientOf(cli, options));
    return printOutcome(cli.terminal, options, (terminal) => runCanary(plan, { terminal, client }));
  });
  examples(
    command,
    "meshctl upgrade",
    "meshctl upgrade --dry-run",
    "meshctl upgrade --rollback",
    "meshctl upgrade --keep-build",
    "meshctl upgrade --canary",
    "meshctl upgrade --canary --hosts web-1,db-2 --stage-duration 10m",
  );
};

/**
 * Rejects options of the other mode. Ignoring one could upgrade a host that the operator wanted to
 * leave alone.
 */
function refuseMixed(command: CommandUnknownOpts, isCanary: boolean): void {
  for (const option of command.options) {
    const name = option.attributeName();
    if (command.getOptionValueSource(name) !== "cli" || name === "dryRun") continue;
    if (LOCAL_OPTIONS.includes(name) === isCanary)
      throw usage(`${option.long} ${isCanary ? "cannot be used with" : "needs"} --canary`);
  }
  if (["hosts", "percent"].every((name) => command.getOptionValueSource(name) === "cli"))
    throw usage("--hosts cannot be used with --percent");
}

async function upgradeHere(cli: CommandContext, options: UpgradeOptions): Promise<void> {
  const agent = adminOf(cli, options);
  const before = await agent.status();
  const how = options.rollback ? "rollback" : options.keepBuild ? "reload" : "upgrade";
  const isNewRelease = how === "upgrade" && before.agentVersion !== VERSION;
  // Another user cannot read the host's state. The new process then checks it alone.
  const mustReview = options.dryRun || options.confirm !== undefined || process.getuid?.() === 0;
  const toConfirm =
    isNewRelease && mustReview ? await reviewUpgrade(cli, before, options) : undefined;
  if (options.dryRun)
    return cli.terminal.out(`${before.host}: the upgrade breaks no recorded call`);
  const start = () => agent.upgrade(how);
  const { pid } = await (toConfirm === undefined ? start() : whileConfirmed(toConfirm, start));
  // The first request competes with the handover, and its failure says nothing about the upgrade.
  const status = agent.status().catch(() => agent.status());
  const after = await status.catch((cause: unknown) => {
    throw new CommandFailure(
      `the new agent (pid ${pid}) took over, but its status cannot be read: ${messageOf(cause)}`,
      "check `meshctl status --agent`",
    );
  });
  cli.terminal.out(
    `${after.host}: agent ${versionOf(before)} (pid ${before.pid}) -> ${versionOf(after)} (pid ${after.pid}); ${before.openConnections} open connections move to the new process or stay in the old one`,
  );
}

/** Throws unless the upgrade may start. Returns the agent's options if it took a confirmation. */
async function reviewUpgrade(
  { terminal, programs }: CommandContext,
  { pid, host }: AgentStatus,
  { confirm = [], dryRun }: UpgradeOptions,
): Promise<AgentOptions | undefined> {
  const args = agentArgsOf(readProcess(pid));
  if (args === undefined)
    throw new CommandFailure(`cannot read the options of the agent (pid ${pid})`, "run as root");
  const agent = parseAgentOptions(args);
  const obstacles = await findObstacles(agent, programs);
  if (obstacles.length === 0) return undefined;
  terminal.out(obstacleLines(obstacles));
  if (dryRun || obstacles.some(({ isFatal }) => isFatal))
    throw new CommandFailure(
      `${host} is not ready for ${VERSION}, and nothing was changed`,
      "take the steps above",
    );
  if (!confirm.includes("broken-calls"))
    await requireConfirmation(terminal, "upgrade breaks live calls", "--confirm broken-calls");
  return agent;
}

const versionOf = ({ builds, agentVersion }: AgentStatus): string =>
  builds?.running ?? agentVersion;

function planOf(options: UpgradeOptions): CanaryPlan {
  const canaries = options.hosts?.split(",").map((name) => name.trim());
  if (canaries?.includes("")) throw usage("--hosts: give host names, separated by commas");
  return {
    canaries,
    canaryPercent: numberOf("--percent", options.percent, 0.01, 100),
    batchPercent: numberOf("--batch-percent", options.batchPercent, 0.01, 100),
    observeMs: parser("--stage-duration", STAGE_DURATION)(options.stageDuration),
    increasePercentMax: numberOf("--max-error-increase", options.maxErrorIncrease, 0, 100),
    callsMin: numberOf("--min-calls", options.minCalls, 0, 1e9),
    stopsAfterCanaries: options.onlyCanaries === true,
    isDryRun: options.dryRun === true,
  };
}

function numberOf(option: string, text: string, least: number, most: number): number {
  const value = /^[0-9]+(?:\.[0-9]+)?$/.test(text) ? Number(text) : Number.NaN;
  if (value >= least && value <= most) return value;
  throw usage(`${option} ${text}: give a number from ${least} to ${most}`);
}
