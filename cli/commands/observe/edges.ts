// Implements `meshctl edges`: lists the edges of the service graph with their traffic figures.
import { EXIT_FAILED } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  examples,
  type OutputOptions,
  type ServerOptions,
  withOutput,
  withServer,
} from "../../client/command-context.ts";
import { colours, print } from "../../output/output.ts";
import {
  edgesTable,
  notesOf,
  ofNamespace,
  whyRefused,
  windowOption,
} from "../../output/traffic-tables.ts";

interface EdgesOptions extends OutputOptions, ServerOptions {
  readonly window: number;
  readonly namespace?: string;
  readonly workloads?: true;
}

export const addEdges: AddCommand = (program, cli) => {
  const command = program
    .command("edges")
    .summary("who calls whom, how often, how well, and whether by mTLS")
    .description(
      "Shows every edge of the mesh that carried traffic in the last hour, with the figures of the window: what fails comes first. Percentiles are as exact as Istio's histogram buckets. Exit code 1 if an edge is failing.",
    )
    .addOption(windowOption(60))
    .option("-n, --namespace <name>", "only edges from or to this namespace (default: all)")
    .option("--workloads", "by workload instead of by service")
    .action((options: EdgesOptions) => edges(cli, options));
  withServer(withOutput(command));
  examples(command, "meshctl edges", "meshctl edges -w 1h --workloads", "meshctl edges -o json");
};

async function edges(cli: CommandContext, options: EdgesOptions): Promise<void> {
  const by = options.workloads === true ? "workload" : "service";
  const all = await clientOf(cli, options).graph(options.window, by);
  const graph = ofNamespace(all, options.namespace);
  if (graph.edges.some(({ health }) => health === "failing")) cli.setExitCode(EXIT_FAILED);
  const paint = await colours(cli.terminal.isColour);
  await print(cli.terminal, options.output, graph, () => edgesTable(graph, paint));
  if (options.output === "table")
    for (const line of [...whyRefused(graph), ...notesOf(graph)]) cli.terminal.err(line);
}
