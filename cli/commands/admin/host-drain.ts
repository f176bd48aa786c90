// Implements `meshctl host drain` and `undrain`. The server stores a drain; these commands wait for
// its effect.
import { type Command, Option } from "commander";
import type { DrainReport } from "#agent/api/messages/drain-reports.ts";
import type { DrainResponse } from "#agent/api/operator/operator-api.ts";
import { GATEWAY_SHUTDOWN_DELAY_MS } from "#agent/api/session/admin.ts";
import { drainedText, isDrainedBy, WHOLE_HOST } from "#agent/api/session/drain.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { CommandFailure, EXIT_FAILED } from "#cli/base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { Refusal } from "#cli/client/server-client.ts";
import { waitForDelivery } from "#cli/client/wait-for-agents.ts";
import { parseSeconds } from "#cli/commands/host-settings.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

/** Polls slow down to a tenth of the time so far, because they count against a writer's rate limit. */
const POLL_MS = 500;
const CHECK_INTERVAL_MS = 5_000;
const NAMES_MAX = 10;
/** The drain is in effect, but traffic remains. */
const EXIT_TRAFFIC_REMAINS = 5;

const defineCommon = (command: Command, skipCheckHelp: string) =>
  command
    .argument("<host>", "name of the host")
    .option("--workload <name>", "select one Workload: NAMESPACE/NAME, or NAME in `default`")
    .option("--skip-check", skipCheckHelp)
    .option("--timeout <duration>", "how long to wait for each step", "5m")
    .option(
      "--delay <duration>",
      "time for external load balancers and DNS caches to notice the change",
      `${GATEWAY_SHUTDOWN_DELAY_MS / 1_000}s`,
    )
    .addOption(outputOption())
    .addOption(contextOption());
const defineUndrain = (host: Command) =>
  defineCommon(host.command("undrain"), "do not wait until the apps listen");
type Options = OptionsOf<typeof defineUndrain>;
type Operation = ReturnType<typeof prepare>;

export const addHostDrain: AddCommand = (host, cli) => {
  const drainCommand = defineCommon(host.command("drain"), "also drain a last healthy endpoint")
    .summary("remove a host or one Workload from load balancing")
    .description(
      "Stores the drain, waits until the agents have it, and waits until the remaining requests and connections have ended. It closes no TCP connection. The drain lasts until `meshctl host undrain`, also across reboots. Exits with 5 if traffic remains at the timeout.",
    )
    .addOption(new Option("--no-wait", "store the drain and exit").conflicts(["timeout", "delay"]))
    .action((name, options) => drain(prepare(cli, name, options), options.wait));
  examples(drainCommand, "meshctl host drain vm1", "meshctl host drain vm1 --workload shop/cart");
  const undrainCommand = defineUndrain(host)
    .summary("move a drained host or Workload back into load balancing")
    .description(
      "Waits until the host's agent is ready, its apps listen on their ports and their readiness probes pass. Then it ends the drain, and waits until the agents have the change.",
    )
    .action((name, options) => undrain(prepare(cli, name, options)));
  examples(undrainCommand, "meshctl host undrain vm1");
};

function prepare(cli: CommandContext, name: string, options: Options) {
  const given = options.workload;
  const workload = given === undefined || given.includes("/") ? given : `default/${given}`;
  return {
    terminal: cli.terminal,
    options,
    timeoutMs: parseSeconds("--timeout", options.timeout) * 1_000,
    delayMs: parseSeconds("--delay", options.delay, "0s", "1h") * 1_000,
    client: clientOf(cli, options),
    warnedClients: new Set<string>(),
    subject: workload === undefined ? name : `${workload} on ${name}`,
    request: { param: { name }, json: { workload, isForced: options.skipCheck === true } },
  };
}

async function drain(operation: Operation, waits: boolean): Promise<void> {
  const { terminal, client, request, subject, options } = operation;
  const route = client.v1.hosts[":name"].drain;
  const stored = await route.$post(request);
  await print(terminal, options.output, stored, `the drain of ${subject} is stored`);
  warnOfUnchecked(operation, stored.uncheckedClients);
  if (!waits) return;
  await waitForClients(operation, stored);
  const hint = "the drain stays: run this command again to wait longer, or `meshctl host undrain`";
  let nextCheckMs = 0;
  await poll(
    operation,
    hint,
    async () => {
      const report = await route.$get({ param: request.param });
      const remaining = remainingText(report, request.json.workload);
      if (!options.skipCheck && (remaining === "" || terminal.nowMs() >= nextCheckMs)) {
        await requireOtherEndpoints(operation, stored);
        nextCheckMs = terminal.nowMs() + CHECK_INTERVAL_MS;
      }
      return remaining === "" ? ok(undefined) : err(remaining);
    },
    EXIT_TRAFFIC_REMAINS,
  );
  const { hosts } = await client.v1.hosts.$get();
  const { drained } = hosts.find(({ name }) => name === request.param.name) ?? {};
  if (!isDrainedBy(drained, request.json.workload ?? WHOLE_HOST))
    throw new CommandFailure(
      `the drain of ${subject} was ended meanwhile`,
      "see `meshctl auth audit`",
    );
  terminal.err(`${subject} is drained: no traffic remains`);
}

/** Throws if the other endpoints have failed, and first ends a drain that this command stored. */
async function requireOtherEndpoints(
  operation: Operation,
  { isChanged }: DrainResponse,
): Promise<void> {
  const { client, request, subject } = operation;
  const { param, json } = request;
  const host = client.v1.hosts[":name"];
  const query = json.workload === undefined ? {} : { workload: json.workload };
  const { clusters, uncheckedClients } = await host["last-endpoints"].$get({ param, query });
  warnOfUnchecked(operation, uncheckedClients);
  if (clusters.length === 0) return;
  if (isChanged) await host.undrain.$post({ param, json: { ...json, isForced: true } });
  throw new CommandFailure(
    `${isChanged ? "the drain was rolled back" : "the earlier drain stays"}: ${subject} now has the last healthy endpoint of ${formatList(clusters, NAMES_MAX)}`,
    "repair or undrain an endpoint (see `meshctl status`), or accept the outage with --skip-check",
  );
}

function warnOfUnchecked({ terminal, warnedClients }: Operation, clients: readonly string[]): void {
  const added = clients.filter((client) => !warnedClients.has(client));
  for (const client of added) warnedClients.add(client);
  if (added.length > 0)
    terminal.err(
      `warning: cannot check that these clients reach another endpoint: ${formatList(added, NAMES_MAX)}; see \`meshctl status\``,
    );
}

async function undrain(operation: Operation): Promise<void> {
  const { terminal, client, request, subject, options } = operation;
  const hint = "the drain stays: start the agent and the apps, or add --skip-check";
  const stored = await poll(operation, hint, async () =>
    ok(await client.v1.hosts[":name"].undrain.$post(request)),
  );
  await waitForClients(operation, stored);
  const text = stored.isChanged ? `ended the drain of ${subject}` : `${subject} was not drained`;
  await print(terminal, options.output, stored, text);
  if (stored.drained.length > 0)
    terminal.err(`warning: still drained on ${request.param.name}: ${drainedText(stored.drained)}`);
}

/** A running agent without a session, as after a server's restart, still uses the old endpoints. */
async function waitForClients(operation: Operation, { version }: DrainResponse): Promise<void> {
  const { terminal, client, timeoutMs, delayMs } = operation;
  await waitForDelivery(client, terminal, { version, timeoutMs });
  await terminal.sleep(delayMs);
}

/** Repeats `attempt` until it succeeds, and prints each new reason to wait. `exitCode` applies to its own errors. */
async function poll<T>(
  { terminal, timeoutMs, options }: Operation,
  hint: string,
  attempt: () => Promise<Result<T, string>>,
  exitCode = EXIT_FAILED,
): Promise<T> {
  const startMs = terminal.nowMs();
  const untilMs = startMs + timeoutMs;
  const pauseMs = () =>
    Math.max(
      POLL_MS,
      Math.min((terminal.nowMs() - startMs) / 10, CHECK_INTERVAL_MS, untilMs - terminal.nowMs()),
    );
  for (let shown = ""; ; await terminal.sleep(pauseMs())) {
    const result = await attempt().catch((cause: unknown) => {
      if (cause instanceof Refusal && ["not_ready", "too_many_requests"].includes(cause.code))
        return err(cause);
      throw cause;
    });
    if (result.ok) return result.value;
    const { error } = result;
    const reason = error instanceof Refusal ? error.message : error;
    if (terminal.nowMs() >= untilMs)
      throw new CommandFailure(
        `timeout after ${options.timeout}: ${reason}`,
        hint,
        error instanceof Refusal ? EXIT_FAILED : exitCode,
      );
    if (reason !== shown) terminal.err(`waiting: ${reason}`);
    shown = reason;
  }
}

/** Empty if no traffic remains. */
function remainingText(
  { workloads, oldConnections }: DrainReport,
  only: string | undefined,
): string {
  const lines = workloads
    .filter(({ workload }) => (only ?? workload) === workload)
    .filter(
      ({ requests, connections, hasNewTraffic }) => requests + connections > 0 || hasNewTraffic,
    )
    .map(
      ({ workload, requests, connections, hasNewTraffic }) =>
        `${workload} (connections: ${connections}, requests: ${requests}${hasNewTraffic ? ", new ones still arrive" : ""})`,
    );
  if (oldConnections > 0) lines.push(`old agent processes (connections: ${oldConnections})`);
  return lines.join("; ");
}
