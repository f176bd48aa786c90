// Implements `meshctl host leave`: stops the agent, removes the redirect, deregisters the host and
// uninstalls the service.
import { existsSync } from "node:fs";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import {
  CONFIRM_HELP,
  type ConfirmOptions,
  confirmEffects,
  isConfirmed,
} from "#cli/change/broken-calls.ts";
import { collectRisks, confirmRisks } from "#cli/change/risks.ts";
import { AdminClient, StaleAdminSocket } from "#cli/client/admin-client.ts";
import type { AddCommand, CommandContext } from "#cli/client/command-context.ts";
import { examples, withRawOptions } from "#cli/help/help.ts";
import { agentOptionHelp, parseAgentOptions } from "#cli/options/agent-options.ts";
import { checkLeave, deregisterHost } from "#cli/service/deregister.ts";
import { removeFiles, stopAgent } from "#cli/service/remove.ts";
import { isSystemdHost } from "#cli/service/system.ts";
import { AGENT_CONFIG } from "#cli/service/unit-files.ts";

export const addLeave: AddCommand = (program, cli) => {
  const command = program
    .command("leave")
    .summary("remove this host from the mesh")
    .description(
      "Stops the agent, removes the redirect rules, and deregisters the host from the config server. On a systemd host, it also removes the units. The agent's configuration file stays, for a later join. It needs a confirmation if live calls would fail, or if no server can check that. All options of `meshctl agent` are accepted.",
    );
  withRawOptions(command, [
    ["--purge", "also remove keys, configuration, logs, the agent's user and the executable"],
    ["-y, --yes", "confirm the change without a prompt"],
    ["--confirm <risks>", CONFIRM_HELP],
    ...agentOptionHelp(["config", "state-dir", "admin-socket"]),
  ]).action((args) => leave(cli, args));
  examples(
    command,
    "meshctl host leave",
    "meshctl host leave --purge",
    "meshctl host leave --purge --state-dir /srv/ironmesh --admin-socket /srv/ironmesh/admin.sock",
  );
};

async function leave(
  { terminal, programs }: CommandContext,
  args: readonly string[],
): Promise<void> {
  const { isPurged, typed, ...confirmed } = splitArguments(args);
  const options = parseAgentOptions([...installedConfig(typed), ...typed]);
  await confirmLeave(terminal, options, confirmed);
  const wasRunning = await stopAgent(options, terminal);
  terminal.out(wasRunning ? "the agent is stopped" : "no agent runs here");
  const outcome = await programs.redirect("remove", options);
  if (outcome.is === "failed")
    throw new CommandFailure(
      `the redirect is still there: ${outcome.reason}`,
      "fix the cause, then run `meshctl host leave` again; nothing else was removed",
    );
  terminal.out("the redirect is cleared");
  await deregister(terminal, options.stateDir);
  const removed = removeFiles(options, isPurged);
  for (const item of removed) terminal.out(`removed ${item}`);
  if (!isPurged && existsSync(options.stateDir))
    terminal.err(`${options.stateDir} stays: it holds the host's old keys; --purge removes it`);
}

/** `typed` has the agent's options. */
function splitArguments(args: readonly string[]) {
  const words = args.flatMap((arg) =>
    arg.startsWith("--confirm=") ? ["--confirm", arg.slice("--confirm=".length)] : arg,
  );
  const isOwn = (word: string, i: number): boolean =>
    ["--purge", "--yes", "-y", "--confirm"].includes(word) || words[i - 1] === "--confirm";
  return {
    isPurged: words.includes("--purge"),
    ...((words.includes("--yes") || words.includes("-y")) && { yes: true as const }),
    confirm: words.flatMap((word, i) =>
      word === "--confirm" ? collectRisks(words[i + 1] ?? "") : [],
    ),
    typed: words.filter((word, i) => !isOwn(word, i)),
  };
}

/** Call before the agent stops. Without a running agent, the host has no live calls. */
async function confirmLeave(
  terminal: Terminal,
  { adminSocket, stateDir }: AgentOptions,
  confirmed: ConfirmOptions,
): Promise<void> {
  if (isConfirmed(confirmed) || !existsSync(adminSocket)) return;
  const status = await new AdminClient(adminSocket).status().catch((cause: unknown) => cause);
  if (status instanceof StaleAdminSocket) return;
  const effects = await checkLeave(stateDir);
  if (effects.ok)
    return effects.value.length > 0 ? confirmEffects(terminal, effects.value) : undefined;
  terminal.err(`not checked: the effect on traffic, because ${effects.error}`);
  await confirmRisks(terminal, ["unpredicted"], confirmed);
}

/**
 * Call after the agent has stopped, so that it sends no further request, and before its keys are
 * removed.
 */
async function deregister(terminal: Terminal, stateDir: string): Promise<void> {
  const result = await deregisterHost(stateDir);
  if (result.is === "deregistered") terminal.out(`the config server has removed ${result.host}`);
  if (result.is === "copy")
    terminal.out(`this machine was a copy, and its original stays in the mesh (${result.why})`);
  if (result.is === "session_elsewhere")
    terminal.out(`this machine may be a copy, so ${result.host} stays in the mesh (${result.why})`);
  if (result.is === "copy" || result.is === "session_elsewhere")
    terminal.out(
      `only if ${result.host} itself must leave too, an operator runs: meshctl host remove ${result.host}`,
    );
  if (result.is !== "failed") return;
  terminal.err(`the config server did not deregister this host: ${result.why}`);
  terminal.err(`next: to free its name, an operator runs: meshctl host remove ${result.host}`);
}

/** On a systemd host the agent's options are in its file. */
const installedConfig = (args: readonly string[]): readonly string[] =>
  isSystemdHost() && existsSync(AGENT_CONFIG) && !args.some((arg) => arg.startsWith("--config"))
    ? ["--config", AGENT_CONFIG]
    : [];
