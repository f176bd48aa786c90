// Implements `meshctl stat`: shows request rate, success rate and latency per service.
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  type OutputOptions,
  type ServerOptions,
  withOutput,
  withServer,
} from "../../client/command-context.ts";
import { examples } from "../../help/help.ts";
import { colours, print } from "../../output/output.ts";
import {
  notesOf,
  ofNamespace,
  statTable,
  whyRefused,
  windowOption,
} from "../../output/traffic-tables.ts";

interface StatOptions extends OutputOptions, ServerOptions {
  readonly window: number;
  readonly namespace?: string;
}

export const addStat: AddCommand = (program, cli) => {
  const command = program
    .command("stat")
    .summary("show each service's request rate, success rate and latency")
    .description(
      "Shows the traffic that each service received from all clients within the time window.",
    )
    .addOption(windowOption(60))
    .option("-n, --namespace <name>", "show only this namespace (default: all)")
    .action((options: StatOptions) => stat(cli, options));
  withServer(withOutput(command));
  examples(command, "meshctl stat", "meshctl stat -w 15m -n shop", "meshctl stat -o yaml");
};

async function stat(cli: CommandContext, options: StatOptions): Promise<void> {
  const all = await clientOf(cli, options).graph(options.window, "service");
  const graph = ofNamespace(all, options.namespace);
  const { atMs, windowSeconds, nodes, notes } = graph;
  const paint = await colours(cli.terminal.isColour);
  const value = { atMs, windowSeconds, nodes, notes };
  await print(cli.terminal, options.output, value, () => statTable(graph, paint));
  if (options.output === "table")
    for (const line of [...whyRefused(graph), ...notesOf(graph)]) cli.terminal.err(line);
}
