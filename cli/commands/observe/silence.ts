// Implements `meshctl status silence`: mutes the problems of one place for a time.

import { Option } from "commander";
import { SILENCE_SECONDS_MAX, type Silence } from "#agent/api/operator/mesh-problem.ts";
import { duration } from "#agent/api/options/duration-type.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  type OutputOptions,
  outputOption,
  parser,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";

const PLACE = "place of a problem, as `meshctl status` prints it, such as default/postgres";

export const addSilence: AddCommand = (program, cli) => {
  const silence = program
    .command("silence")
    .summary("manage the silences that mute problems for a time")
    .description(
      "A silenced problem raises no alert, leaves the dashboard's banner, and does not change the exit code of `meshctl status`. A writer may silence the services and workloads of its namespaces. Other places need an admin.",
    );
  const add = (name: string, summary: string) =>
    silence.command(name).summary(summary).addOption(outputOption()).addOption(contextOption());
  const printSilences = (silences: readonly Silence[], options: OutputOptions) =>
    print(cli.terminal, options.output, silences, () => ({
      columns: ["place", "code", "ends in", "by", "comment"],
      rows: silences.map(({ place, code = "all", endsAtMs, createdBy, comment }) => [
        ...[place, code, shortDuration(endsAtMs - cli.terminal.nowMs())],
        ...[createdBy, comment],
      ]),
      empty: "there is no silence",
    }));
  const create = add("add", "create a silence, or replace that of the same place and code")
    .argument("<place>", PLACE)
    .requiredOption(
      "--comment <text>",
      "reason for the silence, for other operators and the audit log",
    )
    .addOption(
      new Option("--duration <duration>", "how long the silence lasts, up to 30d")
        .argParser(parser("--duration", duration("1s", `${SILENCE_SECONDS_MAX / 86_400}d`)))
        .default(3_600_000, "1h"),
    )
    .option("--code <code>", "silence only problems with this code, such as traffic_slow")
    .action(async (place, options) => {
      const { code, comment } = options;
      const client = clientOf(cli, options);
      const json = { place, code, comment, durationSeconds: Math.ceil(options.duration / 1_000) };
      await printSilences((await client.v1.silences.$post({ json })).silences, options);
      const { problems } = await client.v1.status.$get();
      if (!problems.some((problem) => problem.place === place && problem.silence !== undefined))
        cli.terminal.err(
          "warning: the silence matches no current problem; compare its place and code with `meshctl status -o json`",
        );
    });
  examples(
    create,
    'meshctl status silence add default/postgres --duration 2h --comment "index rebuild"',
    'meshctl status silence add "host db-1" --code host_down --comment "new disk"',
  );
  const list = add("list", "list the silences that have not ended").action(async (options) =>
    printSilences((await clientOf(cli, options).v1.silences.$get()).silences, options),
  );
  examples(list, "meshctl status silence list");
  const expire = add("expire", "remove the silences of a place now")
    .argument("<place>", PLACE)
    .action(async (place, options) => {
      const { silences } = await clientOf(cli, options).v1.silences.$delete({ query: { place } });
      await print(cli.terminal, options.output, silences, `${place} is no longer silenced`);
    });
  examples(expire, "meshctl status silence expire default/postgres");
};
