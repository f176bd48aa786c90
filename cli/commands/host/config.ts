// Implements `meshctl config`: shows the compiled configuration that this host's agent is using.
import type { Command } from "commander";
import type { DnsNameStatus } from "#agent/api/session/admin.ts";
import { renewalAgeMs } from "#agent/contracts/certificates/expiry.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import {
  type AddCommand,
  type CommandContext,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { adminOf, adminOption } from "#cli/client/local-agent.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration, type Table } from "#cli/output/output.ts";
import {
  endpointsTable,
  policiesTable,
  routesTable,
  servicesTable,
} from "#cli/output/snapshot-tables.ts";

type ConfigOptions = OptionsOf<typeof viewCommand>;

interface View {
  readonly name: string;
  readonly prose: string;
  /** The data for JSON and YAML output. */
  pick(snapshot: Snapshot, names: readonly DnsNameStatus[]): unknown;
  draw(snapshot: Snapshot, names: readonly DnsNameStatus[]): Table;
}

const VIEWS: readonly View[] = [
  {
    name: "services",
    prose: "list the services that this host can reach, with their virtual IPs",
    pick: (snapshot) => snapshot.services,
    draw: servicesTable,
  },
  {
    name: "routes",
    prose: "list the routes of each service",
    pick: (snapshot) => snapshot.services.map(({ host, ports }) => ({ host, ports })),
    draw: routesTable,
  },
  {
    name: "endpoints",
    prose: "list the endpoints and load balancing of each service and subset",
    pick: ({ clusters, endpoints }, names) => ({ clusters, endpoints, names }),
    draw: endpointsTable,
  },
  {
    name: "policies",
    prose: "list the policies that protect this host's workloads",
    pick: (snapshot) => snapshot.workloads,
    draw: policiesTable,
  },
];

export const addConfig: AddCommand = (program, cli) => {
  const config = program
    .command("config")
    .summary("show the compiled configuration of this host's agent");
  for (const view of VIEWS) {
    const command = viewCommand(config.command(view.name).summary(view.prose)).action((options) =>
      show(cli, view, options),
    );
    examples(command, `meshctl config ${view.name}`, `meshctl config ${view.name} -o json`);
  }
  const certs = viewCommand(config.command("certs"))
    .summary("list the agent's certificates and their expiry times")
    .action(async (options) => {
      const certificates = await adminOf(cli, options).certificates();
      const nowMs = cli.terminal.nowMs();
      await print(cli.terminal, options.output, certificates, () => ({
        columns: ["identity", "valid", "renews"],
        rows: certificates.map(({ identity, issuedAtMs, notAfterMs }) => [
          identity,
          notAfterMs > nowMs ? `${shortDuration(notAfterMs - nowMs)} left` : "EXPIRED",
          `in about ${shortDuration(issuedAtMs + renewalAgeMs(notAfterMs - issuedAtMs) - nowMs)}`,
        ]),
        empty: "no certificates yet",
      }));
    });
  examples(certs, "meshctl config certs");
};

const viewCommand = (command: Command) =>
  command.addOption(outputOption()).addOption(adminOption());

async function show(cli: CommandContext, view: View, options: ConfigOptions): Promise<void> {
  const admin = adminOf(cli, options);
  const snapshot = await admin.snapshot();
  const names = await admin.names();
  await print(cli.terminal, options.output, view.pick(snapshot, names), () =>
    view.draw(snapshot, names),
  );
}
