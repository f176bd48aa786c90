// Implements `meshctl top`: a periodically refreshed list of edges. On a terminal the screen is
// redrawn in place. In a pipe, each round is printed once with its time, so that a script can read
// it.

import { type Command, Option } from "commander";
import { duration } from "#agent/api/options/duration-type.ts";
import { wholeNumber } from "#agent/api/options/option-table.ts";
import type { AgentShare } from "#agent/api/session/edges.ts";
import { OWN_CSI } from "#cli/base/safe-text.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  outputOption,
  parser,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { colours, jsonText, print, tableLines } from "#cli/output/output.ts";
import { edgesTable, ofNamespace, windowOption } from "#cli/output/traffic-tables.ts";

const SHARES_SHOWN = 20;
const HOME_AND_CLEAR = `${OWN_CSI}H${OWN_CSI}J`;

const defineTop = (program: Command) =>
  program
    .command("top")
    .summary("watch the busiest and the failing traffic live")
    .description(
      "Shows the table of `meshctl edges` and each workload's share of its agent, and refreshes them until Ctrl-C. With -o json, each refresh is one line.",
    )
    .addOption(windowOption(30))
    .option("-n, --namespace <name>", "show only this namespace's edges and hosts (default: all)")
    .addOption(
      new Option("--every <duration>", "refresh interval")
        .argParser(parser("--every", duration("1s", "24h")))
        .default(2_000, "2s"),
    )
    .option(
      "--rounds <count>",
      "exit after this many refreshes (default: never)",
      parser("--rounds", wholeNumber(1, 86_400)),
    )
    .addOption(outputOption())
    .addOption(contextOption());

export const addTop: AddCommand = (program, cli) => {
  const command = defineTop(program).action((options) => top(cli, options));
  examples(
    command,
    "meshctl top",
    "meshctl top -n shop --every 5s",
    "meshctl top -o json --rounds 1",
  );
};

async function top(cli: CommandContext, options: OptionsOf<typeof defineTop>) {
  const { terminal } = cli;
  const client = clientOf(cli, options);
  const query = options.namespace === undefined ? {} : { namespace: options.namespace };
  const paint = await colours(terminal.isColour);
  for (let round = 1; ; round++) {
    const all = await client.v1.graph.$get({
      query: { window: options.window, by: "service" },
    });
    const graph = ofNamespace(all, options.namespace);
    const shares = await client.v1["agent-shares"].$get({ query });
    const view = { ...graph, agentShares: shares.rows };
    if (options.output === "json") terminal.out(jsonText(view));
    else if (options.output === "yaml") await print(terminal, "yaml", view);
    else {
      const table = await tableLines(edgesTable(graph, paint), terminal.isColour);
      const time = new Date(graph.atMs).toISOString().slice(11, 19);
      const title = `${time} UTC   last ${graph.windowSeconds} s   ${client.server}`;
      const missing = new Set([...(graph.notes.missing ?? []), ...shares.missing]);
      terminal.out([`${terminal.isColour ? HOME_AND_CLEAR : ""}${title}`, ...missing, ...table]);
      await printShares(terminal, shares.rows);
    }
    if (options.rounds !== undefined && round >= options.rounds) return;
    await terminal.sleep(options.every);
  }
}

const percent = (ratio: number): string => `${(100 * ratio).toFixed(1)} %`;

async function printShares(terminal: CommandContext["terminal"], shares: readonly AgentShare[]) {
  if (shares.length === 0) return;
  const columns = ["host", "workload", "share of agent", "thread time"];
  const rows = shares
    .slice(0, SHARES_SHOWN)
    .map((row) => [
      row.host,
      `${row.namespace}/${row.workload}`,
      percent(row.share),
      percent(row.threads),
    ]);
  terminal.out(["", ...(await tableLines({ columns, rows }, terminal.isColour))]);
}
