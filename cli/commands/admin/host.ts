// Implements `meshctl host`: lists, labels and removes hosts, and waits for the local agent.

import type { Command } from "commander";
import type { HostView } from "#agent/api/operator/operator-api.ts";
import { drainedText } from "#agent/api/session/drain.ts";
import { isHostName } from "#agent/api/session/join-token.ts";
import { labelsText } from "#agent/api/summary.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import {
  CONFIRM_HELP,
  type ConfirmOptions,
  sendConfirmed,
  withConfirmOptions,
} from "#cli/change/broken-calls.ts";
import { confirmRisks } from "#cli/change/risks.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  collect,
  contextOption,
  type OptionsOf,
  type OutputOptions,
  outputOption,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { reportConfirmations } from "#cli/client/confirmations.ts";
import { adminOf, adminOption } from "#cli/client/local-agent.ts";
import { addLabel, groupText, parseSeconds, removalText } from "#cli/commands/host-settings.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration, type Table } from "#cli/output/output.ts";
import { whyNotServing } from "#cli/service/membership.ts";
import { addHostDescribe } from "./host-describe.ts";
import { addHostDrain } from "./host-drain.ts";

type Options = OutputOptions & ServerOptions;

const WAIT_POLL_MS = 250;

const defineSet = (host: Command) =>
  withConfirmOptions(
    host.command("set"),
    `${CONFIRM_HELP}; with \`weaker-security\`: even if the host loses a Workload`,
  )
    .summary("change a host's labels or removal time")
    .argument("<host>", "name of the host")
    .option("--label <name=value>", "add or change a label; repeatable", addLabel)
    .option("--unlabel <name>", "remove a label; repeatable", collect)
    .option(
      "--remove-after <duration>",
      "remove the host after it has been disconnected for this long, or `never`",
    )
    .option("--dry-run", "show which Workloads the host would gain and lose, and change nothing")
    .addOption(outputOption())
    .addOption(contextOption());
type SetOptions = OptionsOf<typeof defineSet>;

export const addHostCommands: AddCommand = (host, cli) => {
  const list = host
    .command("list")
    .summary("list the hosts with their addresses, labels and Workloads")
    .addOption(outputOption())
    .addOption(contextOption())
    .action((options) => listHosts(cli, options));
  examples(list, "meshctl host list");
  addHostDescribe(host, cli);
  const set = defineSet(host).action((name, options) => setHost(cli, name, options));
  examples(set, "meshctl host set vm1 --label role=web --remove-after 1h");
  addHostDrain(host, cli);
  addRemove(host, cli);
  addForgetAddress(host, cli);
  const prune = host
    .command("prune")
    .summary("remove all hosts that are past their removal time")
    .description(
      "Removes all hosts that have been disconnected for longer than their --remove-after time. The server normally does this itself, but pauses when most hosts are disconnected.",
    )
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { removed } = await clientOf(cli, options).v1["overdue-hosts"].$delete();
      await print(cli.terminal, options.output, { removed }, () => ({
        columns: ["removed"],
        rows: removed.map((name) => [name]),
        empty: "no host is past its removal time",
      }));
    });
  examples(prune, "meshctl host prune");
  const wait = host
    .command("wait")
    .summary("wait until this host's agent is ready")
    .description(
      "Exits with 0 when this host's agent has a configuration and its redirect rules are installed, or with 1 after the timeout. It queries only the local agent.",
    )
    .option("--timeout <duration>", "how long to wait", "5m")
    .addOption(adminOption())
    .action(async (options) => {
      const { terminal } = cli;
      const pollsMax = (parseSeconds("--timeout", options.timeout) * 1_000) / WAIT_POLL_MS;
      const admin = adminOf(cli, options);
      // Counts polls instead of reading the clock, because NTP may step it during a first boot.
      for (let polls = 0; ; polls++) {
        const why = await admin.status().then(whyNotServing, (cause: unknown) => {
          if (cause instanceof CommandFailure) return cause.message;
          throw cause;
        });
        if (why === undefined) return terminal.out("this host's agent serves");
        if (polls >= pollsMax)
          throw new CommandFailure(
            `this host's agent does not serve after ${options.timeout}: ${why}`,
            "`journalctl -u ironmesh-join -u ironmesh-agent` shows the reason",
          );
        await terminal.sleep(WAIT_POLL_MS);
      }
    });
  examples(wait, "meshctl host wait --timeout 2m");
};

const addRemove: AddCommand = (host, cli) => {
  const command = withConfirmOptions(host.command("remove"))
    .summary("remove an unreachable or compromised host from the mesh")
    .description(
      "Ends the host's session, removes its endpoints and frees its name. Its certificates are revoked, and other hosts reset their connections with it. Its agent keeps running. It needs a confirmation if live calls would fail, unlike `meshctl ca revoke`. On a host that you can reach, run `meshctl host leave` instead.",
    )
    .argument("<host>", "name of the host")
    .addOption(outputOption())
    .addOption(contextOption())
    .action((name, options) => removeHost(cli, name, options));
  examples(command, "meshctl host remove vm1");
};

const addForgetAddress: AddCommand = (host, cli) => {
  const command = host
    .command("forget-address")
    .summary("remove a host's former address, so that it needs no mTLS")
    .description(
      "Members keep requiring a workload's identity at an address that its host has lost, because the address may be floating. Run this after you give the address to another service, or to a machine without an agent. Members then send plaintext to it, until a host reports it again.",
    )
    .argument("<address>", "an IP address that is not a host's primary address")
    .addOption(contextOption())
    .action(async (address, options) => {
      await clientOf(cli, options).v1["host-addresses"][":address"].$delete({ param: { address } });
      cli.terminal.err(`forgot address ${address}`);
    });
  examples(command, "meshctl host forget-address 10.0.0.100");
};

const tableOf = (hosts: readonly HostView[]): Table => ({
  columns: ["host", "labels", "workloads", "group", "remove after", "disconnected for", "drained"],
  rows: hosts.map(
    ({ name, labels, workloads, group, removeAfterMs, disconnectedMs: absentMs, drained }) => [
      name,
      labelsText(labels),
      workloads.join(", ") || "-",
      groupText(group),
      removalText(removeAfterMs),
      absentMs === undefined ? "-" : shortDuration(absentMs),
      drainedText(drained),
    ],
  ),
  empty: "no host has joined yet; create a join token with `meshctl host token create --host NAME`",
});

async function listHosts(cli: CommandContext, options: Options): Promise<void> {
  const client = clientOf(cli, options);
  const [views, mesh] = await Promise.all([client.v1.hosts.$get(), client.v1.status.$get()]);
  const statuses = new Map(mesh.hosts.map((one) => [one.name, one]));
  const hosts = views.hosts.map((view) => {
    const status = statuses.get(view.name);
    return { ...view, address: status?.address, isConnected: status?.isConnected === true };
  });
  const { columns, rows, empty } = tableOf(hosts);
  await print(cli.terminal, options.output, hosts, () => ({
    columns: columns.toSpliced(1, 0, "address", "connected"),
    rows: hosts.map(({ address = "-", isConnected }, i) =>
      (rows[i] ?? []).toSpliced(1, 0, address, isConnected ? "yes" : "no"),
    ),
    empty,
  }));
}

async function setHost(cli: CommandContext, name: string, options: SetOptions): Promise<void> {
  const { label = {}, unlabel = [], removeAfter: after, dryRun } = options;
  if (!isHostName(name)) throw usage(`${JSON.stringify(name)} is not a valid host name`);
  const labels = { ...label, ...Object.fromEntries(unlabel.map((one) => [one, null])) };
  if (unlabel.some((one) => Object.hasOwn(label, one)))
    throw usage("--label and --unlabel name the same label");
  if (Object.keys(labels).length === 0 && after === undefined)
    throw usage("there is nothing to change", "give --label, --unlabel or --remove-after");
  const seconds =
    after === undefined || after === "never" ? null : parseSeconds("--remove-after", after, "10s");
  const { terminal } = cli;
  const { settings } = clientOf(cli, options).v1.hosts[":name"];
  const removeAfterSeconds = after === undefined ? undefined : seconds;
  const send = (isDryRun: boolean, query = {}) =>
    settings.$post({ param: { name }, query, json: { labels, removeAfterSeconds, isDryRun } });
  const plan = await send(true);
  for (const one of plan.lost)
    terminal.err(
      `warning: ${name} would lose Workload ${one}. If its app keeps running, no policy guards its ports`,
    );
  if (!dryRun && plan.lost.length > 0) await confirmRisks(terminal, ["weaker-security"], options);
  const response = dryRun
    ? plan
    : await sendConfirmed(terminal, options, (query) => send(false, query));
  await print(terminal, options.output, response, () => tableOf([response.host]));
  for (const one of response.gained)
    terminal.err(`${name} ${dryRun ? "would gain" : "gains"} Workload ${one}`);
}

export async function removeHost(
  cli: CommandContext,
  host: string,
  options: Options & ConfirmOptions,
): Promise<void> {
  if (!isHostName(host)) throw usage(`${JSON.stringify(host)} is not a valid host name`);
  const client = clientOf(cli, options);
  const { epoch, version, validGroupToken, machine } = await sendConfirmed(
    cli.terminal,
    options,
    (query) => client.v1.hosts[":name"].$delete({ param: { name: host }, query }),
  );
  const hosts = await reportConfirmations(client, cli.terminal);
  await print(
    cli.terminal,
    options.output,
    { host, epoch, version, ...hosts },
    `removed ${host} from the mesh in version ${epoch}.${version}`,
  );
  if (machine !== undefined)
    cli.terminal.err(
      `warning: ${host} can join again by a rule, with its former key. To prevent that: meshctl host machine block ${machine}`,
    );
  if (validGroupToken !== undefined)
    cli.terminal.err(
      `warning: ${host} can join again with its group token. To prevent that: meshctl host token revoke ${validGroupToken}`,
    );
}
