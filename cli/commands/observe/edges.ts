// Implements `meshctl edges`: lists the edges of the service graph with their traffic figures.
import { EXIT_FAILED } from "#cli/base/failure.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { colours, print } from "#cli/output/output.ts";
import {
  edgesTable,
  notesOf,
  ofNamespace,
  whyRefused,
  windowOption,
} from "#cli/output/traffic-tables.ts";

export const addEdges: AddCommand = (program, cli) => {
  const command = program
    .command("edges")
    .summary("show the traffic between clients and services")
    .description(
      "Lists each client and service pair (edge) that carried traffic in the last hour, failing ones first. It shows the request rate, success rate, latency and use of mTLS within the time window. For TCP, it shows responses and their times, and the connections that opened, failed or were reset. Percentiles are accurate to 15 %. Exits with 1 if an edge is failing.",
    )
    .addOption(windowOption(60))
    .option("-n, --namespace <name>", "show only edges from or to this namespace (default: all)")
    .option("--workloads", "group by workload instead of by service")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const by = options.workloads === true ? "workload" : "service";
      const all = await clientOf(cli, options).v1.graph.$get({
        query: { window: options.window, by },
      });
      const graph = ofNamespace(all, options.namespace);
      if (graph.edges.some(({ health }) => health === "failing")) cli.setExitCode(EXIT_FAILED);
      const paint = await colours(cli.terminal.isColour);
      await print(cli.terminal, options.output, graph, () => edgesTable(graph, paint));
      if (options.output === "table")
        for (const line of [...whyRefused(graph), ...notesOf(graph)]) cli.terminal.err(line);
    });
  examples(command, "meshctl edges", "meshctl edges -w 1h --workloads", "meshctl edges -o json");
};
