// Implements `meshctl stat`: shows request rate, success rate and latency per service.

import type { Command } from "commander";
import { DIMENSIONS, type GraphView } from "#agent/api/session/edges.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { colours, print, tableLines } from "#cli/output/output.ts";
import {
  breakdownTable,
  notesOf,
  ofNamespace,
  slowLines,
  statTable,
  whyRefused,
  windowOption,
} from "#cli/output/traffic-tables.ts";

const defineStat = (program: Command) =>
  program
    .command("stat")
    .summary("show each service's request rate, success rate and latency")
    .description(
      "Shows the traffic that each service received from all clients within the time window, and the figures of each version if there are several. It names each edge that is much slower than usual. `meshctl status` names the cause.",
    )
    .argument("[service]", "show only this service, by version, endpoint and route")
    .addOption(windowOption(60))
    .option("-n, --namespace <name>", "show only this namespace (default: all)")
    .addOption(outputOption())
    .addOption(contextOption());

export const addStat: AddCommand = (program, cli) => {
  const command = defineStat(program).action((name, options) => stat(cli, name, options));
  examples(
    command,
    "meshctl stat",
    "meshctl stat reviews",
    "meshctl stat -w 15m -n shop",
    "meshctl stat -o yaml",
  );
};

async function stat(
  cli: CommandContext,
  name: string | undefined,
  options: OptionsOf<typeof defineStat>,
) {
  const { terminal } = cli;
  const client = clientOf(cli, options);
  const all = await client.v1.graph.$get({ query: { window: options.window, by: "service" } });
  const service = name === undefined ? undefined : findService(all, name, options.namespace);
  const graph =
    service === undefined ? ofNamespace(all, options.namespace) : ofService(all, service);
  const { atMs, windowSeconds, nodes, notes } = graph;
  const { rows, missing } = await client.v1.breakdown.$get({
    query: { window: options.window, service },
  });
  const ids = new Set(nodes.map(({ id }) => id));
  const breakdown = rows.filter((row) => ids.has(`service/${row.service}`));
  const slowEdges = graph.edges.filter(({ slow }) => slow !== undefined);
  const paint = await colours(terminal.isColour);
  const value = { atMs, windowSeconds, nodes, breakdown, slowEdges, notes };
  await print(terminal, options.output, value, () => statTable(graph, paint));
  for (const line of missing) if (!notes.missing?.includes(line)) terminal.err(line);
  if (options.output !== "table") return;
  for (const by of DIMENSIONS) {
    const own = breakdown.filter((row) => row.by === by);
    const byService = Map.groupBy(own, (row) => row.service);
    const shown = own.filter(
      (row) => service !== undefined || byService.get(row.service)?.length !== 1,
    );
    if (shown.length > 0)
      terminal.out([
        "",
        ...(await tableLines(breakdownTable(graph, by, shown, paint), terminal.isColour)),
      ]);
  }
  for (const line of [...slowLines(all, slowEdges), ...whyRefused(graph), ...notesOf(graph)])
    terminal.err(line);
}

/** Resolves NAME, NAME.NAMESPACE or a host to a canonical host. */
function findService({ nodes }: GraphView, name: string, namespace = "default"): string {
  const host = [`${name}.${namespace}.mesh`, `${name}.mesh`, name].find((one) =>
    nodes.some(({ id }) => id === `service/${one}`),
  );
  if (host !== undefined) return host;
  throw new CommandFailure(
    `no service is named ${JSON.stringify(name)} in the namespace ${namespace}; \`meshctl stat\` lists all services`,
  );
}

const ofService = (graph: GraphView, host: string): GraphView => ({
  ...graph,
  nodes: graph.nodes.filter(({ id }) => id === `service/${host}`),
  edges: graph.edges.filter(({ destination }) => destination === `service/${host}`),
});
