// Implements `meshctl get services` and `meshctl describe service`. A service is not a stored
// resource: Workloads, ServiceEntries and discovery sources declare it.
import type { GraphView, NodeView } from "#agent/api/session/edges.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import {
  type CommandContext,
  clientOf,
  type OutputOptions,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { print, tableLines } from "#cli/output/output.ts";
import { edgesTable } from "#cli/output/traffic-tables.ts";

interface Options extends OutputOptions, ServerOptions {
  readonly namespace?: string;
}

const WINDOW_SECONDS = 60;

/** The service graph, and its services that match. Throws if `name` matches none. */
async function findServices(
  cli: CommandContext,
  name: string | undefined,
  options: Options,
): Promise<{ readonly graph: GraphView; readonly services: readonly NodeView[] }> {
  const graph = await clientOf(cli, options).v1.graph.$get({
    query: { window: WINDOW_SECONDS, by: "service" },
  });
  const services = graph.nodes.filter(
    (node) =>
      node.kind === "service" &&
      node.namespace !== "" && // a deleted service has none, and stays in the graph with its traffic
      node.name === (name ?? node.name) &&
      node.namespace === (options.namespace ?? node.namespace),
  );
  if (name !== undefined && services.length === 0)
    throw new CommandFailure(
      `there is no service ${name}${options.namespace ? ` in ${options.namespace}` : ""}`,
      "`meshctl get services` lists them",
    );
  return { graph, services };
}

const COLUMNS = ["namespace", "name", "endpoints", "versions", "health"];
const cellsOf = ({ namespace, name, endpoints, versions, health }: NodeView): string[] => [
  namespace,
  name,
  String(endpoints),
  versions.join(", ") || "-",
  health,
];

export async function getServices(
  cli: CommandContext,
  name: string | undefined,
  options: Options,
): Promise<void> {
  const { services } = await findServices(cli, name, options);
  await print(cli.terminal, options.output, services, () => ({
    columns: COLUMNS,
    rows: services.map(cellsOf),
    empty: "no services; a Workload or a ServiceEntry declares one",
  }));
}

export async function describeService(
  cli: CommandContext,
  name: string,
  options: Options,
): Promise<void> {
  const { terminal } = cli;
  const { graph, services } = await findServices(cli, name, options);
  const ids = services.map(({ id }) => id);
  const edges = graph.edges.filter(
    (one) => ids.includes(one.source) || ids.includes(one.destination),
  );
  await print(terminal, options.output, { ...services[0], edges }, () => ({
    columns: [],
    rows: services.flatMap(cellsOf).map((cell, i) => [COLUMNS[i % COLUMNS.length] ?? "", cell]),
  }));
  if (options.output !== "table") return;
  const traffic = { ...edgesTable({ ...graph, edges }), empty: "none" };
  terminal.out([
    "",
    "Traffic of the last minute:",
    ...(await tableLines(traffic, terminal.isColour)),
  ]);
}
