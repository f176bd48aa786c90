// Implements `meshctl host describe`: shows everything that the config server knows of one host.

import { drainedText } from "#agent/api/session/drain.ts";
import { labelsText } from "#agent/api/summary.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { groupText, removalText } from "#cli/commands/host-settings.ts";
import { examples } from "#cli/help/help.ts";
import {
  certificateText,
  configProblems,
  configVersionText,
  hostWarnings,
} from "#cli/output/host-text.ts";
import { print, shortDuration } from "#cli/output/output.ts";

export const addHostDescribe: AddCommand = (host, cli) => {
  const command = host
    .command("describe")
    .summary("show one host's state, Workloads and service accounts")
    .argument("<host>", "name of the host")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (name, options) => {
      const client = clientOf(cli, options);
      const [{ hosts }, mesh, grants, { members }] = await Promise.all([
        client.v1.hosts.$get(),
        client.v1.status.$get(),
        client.v1.grants.$get(),
        client.v1.members.$get(),
      ]);
      const [view, status] = [
        hosts.find((one) => one.name === name),
        mesh.hosts.find((one) => one.name === name),
      ];
      if (view === undefined || status === undefined)
        throw new CommandFailure(
          `there is no host ${JSON.stringify(name)}`,
          "`meshctl host list` shows all hosts",
        );
      const serviceAccounts = grants.hosts.find((one) => one.host === name)?.serviceAccounts ?? [];
      const gossip = members.find((one) => one.name === name)?.status;
      const { labels, workloads, group, removeAfterMs, disconnectedMs } = view;
      const absence = disconnectedMs === undefined ? "" : `, for ${shortDuration(disconnectedMs)}`;
      const nowMs = cli.terminal.nowMs();
      const value = { ...status, ...view, serviceAccounts, gossip };
      await print(cli.terminal, options.output, value, () => ({
        columns: [],
        rows: [
          ["name", name],
          ["address", status.address ?? "-"],
          ["connected", status.isConnected ? "yes" : `no${absence}`],
          ["drained", drainedText(view.drained)],
          ["gossip", gossip ?? "-"],
          ["agent", status.agentVersion ?? "-"],
          ["config version", configVersionText(status, mesh)],
          ["certificate", certificateText(status, nowMs)],
          ["labels", labelsText(labels)],
          ["workloads", workloads.join(", ") || "-"],
          ["service accounts", serviceAccounts.join(", ") || "-"],
          ["group", groupText(group)],
          ...(group?.machine === undefined ? [] : [["machine", group.machine]]),
          ["remove after", removalText(removeAfterMs)],
          ...configProblems(status).map((text) => ["problem", text]),
          ...hostWarnings(status, nowMs).map((text) => ["warning", text]),
        ],
      }));
    });
  examples(command, "meshctl host describe vm1");
};
