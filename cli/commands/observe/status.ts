// Implements `meshctl status`: shows all hosts and sources as the config server sees them, or the
// local agent's status.

import { type Command, Option } from "commander";
import type { MeshStatus, SourceStatus } from "#agent/api/operator/operator-api.ts";
import { affectedLines, problemText } from "#agent/api/operator/problem-text.ts";
import type { ServerRollback } from "#agent/api/operator/servers.ts";
import type { AgentStatus } from "#agent/api/session/admin.ts";
import { isSetupWarning } from "#agent/api/session/admin.ts";
import { drainedText } from "#agent/api/session/drain.ts";
import { CommandFailure, EXIT_FAILED } from "#cli/base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { adminOf, adminOption, agentOption, usesAgent } from "#cli/client/local-agent.ts";
import { ServerUnreachable } from "#cli/client/server-connection.ts";
import { examples } from "#cli/help/help.ts";
import {
  certificateText,
  configProblems,
  configVersionText,
  hostWarnings,
} from "#cli/output/host-text.ts";
import { print, shortDuration, type Table, tableLines } from "#cli/output/output.ts";
import { printGateways } from "./gateway-status.ts";
import { addSilence } from "./silence.ts";

const defineStatus = (program: Command) =>
  program
    .command("status")
    .enablePositionalOptions()
    .summary("show the status of the mesh, or of this host's agent")
    .description(
      "Lists the mesh's problems, each with its cause, its start, the affected callers and the next action. Then shows each host's connection, configuration version and certificate, and the state of each service discovery source. It also shows how long the mesh lasts without a server. Notices name confirmed protections without effect, ports that are open to all, and addresses that get plaintext. FAIL-CLOSED marks resources that an agent cannot fully enforce, so that it denies more traffic. Exits with 1 if a problem is an error, and is not silenced. Examples are traffic that fails or has stopped, a host that is down, a rejected configuration, or an unconfirmed protection without effect. With --agent, it shows this host's agent, and exits with 1 if that reports a problem. That is also the default on a meshed host without a context.",
    )
    .addOption(
      new Option(
        "--gateways",
        "show the listeners, certificates and routes of gateways; exits with 1 if a listener has a problem",
      ).conflicts(["agent", "admin"]),
    )
    .addOption(agentOption())
    .addOption(adminOption())
    .addOption(outputOption())
    .addOption(contextOption());
type StatusOptions = OptionsOf<typeof defineStatus>;

export const addStatus: AddCommand = (program, cli) => {
  const command = defineStatus(program).action(async (options) => {
    if (options.gateways)
      return printGateways(cli, options.output, await clientOf(cli, options).v1.gateways.$get());
    return usesAgent(cli, options) ? agentStatus(cli, options) : meshStatus(cli, options);
  });
  examples(
    command,
    "meshctl status",
    "meshctl status -o json",
    "meshctl status --agent",
    "meshctl status --gateways",
  );
  addSilence(command, cli);
};

async function meshStatus(cli: CommandContext, options: StatusOptions): Promise<void> {
  const status = await clientOf(cli, options)
    .v1.status.$get()
    .catch((cause: unknown) => {
      if (!(cause instanceof ServerUnreachable)) throw cause;
      const next = "On a host, `meshctl status --agent` shows how long its certificates last";
      throw new CommandFailure(cause.message, `${cause.hint}. ${next}`);
    });
  const nowMs = cli.terminal.nowMs();
  printProblems(cli, status, nowMs);
  const absence = status.missing === undefined ? "no" : "unknown";
  const hasDrains = status.hosts.some(({ drained }) => drained !== undefined);
  const hasWarnings = status.hosts.some((host) => hostWarnings(host, nowMs).length > 0);
  await print(cli.terminal, options.output, status, () => ({
    columns: [
      ...["host", "address", "connected", "agent", "version", "certificate"],
      ...(hasDrains ? ["drained"] : []),
      ...(hasWarnings ? ["trouble"] : []),
    ],
    rows: status.hosts.map((host) => [
      host.name,
      host.address ?? "-",
      host.isConnected ? "yes" : absence,
      host.agentVersion ?? "-",
      configVersionText(host, status),
      certificateText(host, nowMs),
      ...(hasDrains ? [drainedText(host.drained)] : []),
      ...(hasWarnings ? [hostWarnings(host, nowMs).join("; ") || "-"] : []),
    ]),
    empty: "no host has joined yet; `meshctl host token create --host NAME` invites one",
  }));
  if (options.output !== "table") return;
  for (const host of status.hosts)
    for (const text of configProblems(host)) cli.terminal.out(`${host.name}: ${text}`);
  if (status.withoutServer !== undefined) {
    const { untilMs, place } = status.withoutServer;
    const lasts = `without a config server, the mesh lasts ${timeLeftText(untilMs, nowMs)}; then a certificate of ${place} expires`;
    cli.terminal.out(untilMs > nowMs ? lasts : `a certificate of ${place} has EXPIRED`);
  }
  if (status.rollback !== undefined) cli.terminal.out(rollbackText(status.rollback));
  await printSources(cli, status, nowMs);
  printNotices(cli, status);
}

const rollbackText = ({ release, obstacles }: ServerRollback): string =>
  obstacles.length === 0
    ? `the config servers can be rolled back to ${release}, until you run \`meshctl server finalize\` or use a newer feature`
    : `the config servers cannot be rolled back to ${release}: ${obstacles.join("; ")}`;

function printProblems(cli: CommandContext, { problems }: MeshStatus, nowMs: number): void {
  const timeText = (atMs: number): string =>
    `${new Date(atMs).toISOString().slice(11, 19)} UTC (${shortDuration(Math.max(0, nowMs - atMs))} ago)`;
  for (const problem of problems) {
    const { severity, place, hint, silence } = problem;
    const text = `${place}: ${problemText(problem, timeText)}`;
    if (silence !== undefined) {
      const { createdBy, endsAtMs, comment } = silence;
      const by = `by ${createdBy} for another ${shortDuration(endsAtMs - nowMs)}: ${comment}`;
      cli.terminal.err(`silenced: ${text}; ${by}`);
      continue;
    }
    if (severity === "error") cli.setExitCode(EXIT_FAILED);
    cli.terminal.err(`${severity}: ${text}; next: ${hint}`);
    for (const line of affectedLines(problem)) cli.terminal.err(`  ${line}`);
  }
}

/** Rounds down, unlike shortDuration(), because operators plan by it. */
function timeLeftText(untilMs: number, nowMs: number): string {
  const minutes = Math.floor((untilMs - nowMs) / 60_000);
  const hours = Math.floor(minutes / 60);
  const left =
    hours < 24 ? `${hours}h ${minutes % 60}m` : `${Math.floor(hours / 24)}d ${hours % 24}h`;
  return `${left}, until ${new Date(untilMs).toISOString().slice(0, 16).replace("T", " ")} UTC`;
}

function certificateRows({ firstExpiryMs }: AgentStatus, nowMs: number): [string, string][] {
  if (firstExpiryMs === undefined) return [];
  const lasts = `last ${timeLeftText(firstExpiryMs, nowMs)}, without a config server`;
  return [["certificates", firstExpiryMs > nowMs ? lasts : "EXPIRED: run `meshctl check`"]];
}

const NOTICES_PER_CODE_MAX = 10;

function printNotices({ terminal }: CommandContext, { notices = [] }: MeshStatus): void {
  for (const similar of Map.groupBy(notices, ({ code }) => code).values()) {
    for (const { place, message, hint } of similar.slice(0, NOTICES_PER_CODE_MAX))
      terminal.out(`notice: ${place}: ${message}; next: ${hint}`);
    const omitted = similar.length - NOTICES_PER_CODE_MAX;
    if (omitted > 0)
      terminal.out(`notice: ${omitted} more of these are in \`meshctl status -o yaml\``);
  }
}

async function printSources(
  { terminal }: CommandContext,
  { sources = [], taskProblems = [] }: MeshStatus,
  nowMs: number,
): Promise<void> {
  const stateOf = ({ state, sinceMs }: SourceStatus): string => {
    const word = state === "synced" ? state : state.toUpperCase();
    return sinceMs === undefined ? word : `${word} for ${shortDuration(nowMs - sinceMs)}`;
  };
  const rows = sources.map((one) => [
    ...[one.name, one.type ?? "-", stateOf(one)],
    ...[one.services, one.endpoints, one.tasks].map(String),
  ]);
  const columns = ["source", "type", "state", "services", "endpoints", "tasks"];
  if (rows.length > 0)
    terminal.out(["", ...(await tableLines({ columns, rows, empty: "" }, terminal.isColour))]);
  for (const { name, problem, hint, notes } of sources) {
    const problemLines =
      problem === undefined ? [] : [[problem, hint ?? []].flat().join("; next: ")];
    for (const line of [...problemLines, ...notes]) terminal.out(`source ${name}: ${line}`);
  }
  for (const { document, reason, severity } of taskProblems)
    if (severity === "warning") terminal.out(`${document}: ${reason}`);
}

function buildRows({ builds }: AgentStatus): [string, string][] {
  if (builds === undefined) return [];
  const { running, installed, previous, canarySecondsLeft } = builds;
  const parts = [
    canarySecondsLeft === undefined ? running : `${running} as a canary for ${canarySecondsLeft} s`,
    ...(installed === running ? [] : [`installed: ${installed}`]),
    ...(previous === undefined ? [] : [`previous: ${previous}`]),
  ];
  return [["build", parts.join(", ")]];
}

async function agentStatus(cli: CommandContext, options: StatusOptions): Promise<void> {
  const status = await adminOf(cli, options).status();
  const { problems, warnings = [] } = status;
  if (problems.length > 0 || !warnings.every(isSetupWarning)) cli.setExitCode(EXIT_FAILED);
  await print(cli.terminal, options.output, status, () => agentTable(status, cli.terminal.nowMs()));
}

function agentTable(status: AgentStatus, nowMs: number): Table {
  const { server, redirect } = status;
  const rows: [string, string][] = [
    ["host", status.host],
    [
      "agent",
      `${status.agentVersion}, pid ${status.pid}, up ${shortDuration(status.uptimeSeconds * 1000)}`,
    ],
    ...buildRows(status),
    ...(status.oldProcesses ?? []).map((old): [string, string] => [
      "old process",
      `${old.build}, pid ${old.pid}, replaced ${shortDuration(old.replacedSeconds * 1000)} ago, ${old.connections} open connections, ${Math.round(old.residentBytes / 2 ** 20)} MiB`,
    ]),
    [
      "configuration",
      status.version === undefined
        ? "none yet"
        : `version ${status.version} (epoch ${status.epoch}), from ${status.snapshotFrom ?? "nowhere"}`,
    ],
    [
      "server",
      `${server.url}${server.release === undefined ? "" : ` (${server.release})`} ${server.isConnected ? "connected" : `NOT connected: ${server.lastError ?? "trying"}`}`,
    ],
    ...certificateRows(status, nowMs),
    [
      "traffic",
      `${status.openConnections} open connections, ${threadsOf(status)}, by ${status.io}`,
    ],
    [
      "redirect",
      `${redirect.mode} by ${redirect.backend}, ${redirect.isApplied ? "applied" : "NOT applied"}${redirect.problem === undefined ? "" : `: ${redirect.problem}`}`,
    ],
    ...guardRow(redirect.refused ?? 0),
    ...(redirect.missing ?? []).map((one): [string, string] => ["MISSING", one]),
    ...(redirect.conflicts ?? []).map((one): [string, string] => ["PROBLEM", one]),
    ...status.problems.map((problem): [string, string] => ["PROBLEM", problem]),
    ...(status.failClosed ?? []).map(({ document, unknown }): [string, string] => [
      "FAIL-CLOSED",
      `${document} denies more traffic than it specifies: this agent does not support ${unknown.join(", ")}; upgrade it`,
    ]),
    ...status.warnings.flatMap(({ message: found, hint }): [string, string][] => [
      ["PROBLEM", found],
      ["next", hint],
    ]),
  ];
  return { columns: [], rows, empty: "" };
}

function threadsOf({ workers, workersMax = workers }: AgentStatus): string {
  const now = `${workers} ${workers === 1 ? "thread" : "threads"}`;
  return workersMax > workers ? `${now} (up to ${workersMax} under load)` : now;
}

const guardRow = (refused: number): [string, string][] =>
  refused === 0
    ? []
    : [["guard", `refused ${refused} plaintext connections that were not redirected`]];
