// Implements `meshctl rollout stage`: lists, watches, confirms and aborts the changes of `apply --staged`.
import type { StagedView } from "#agent/api/staging/staged-change.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { followStages, throwIfFailed } from "#cli/change/staged-change.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OutputOptions,
  outputOption,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration, type Table } from "#cli/output/output.ts";

type StageOptions = OutputOptions & ServerOptions;

const VERBS = {
  watch: "show a staged change's progress until it ends",
  confirm: "keep a staged change, and skip its remaining checks",
  abort: "revert a staged change now",
};
type Verb = keyof typeof VERBS;

export const addStage: AddCommand = (program, cli) => {
  const stage = program
    .command("stage")
    .summary("show and control staged changes")
    .description(
      "The command `meshctl apply --staged` sends a change to a few hosts and then to all, and reverts it if it harms traffic. The config servers run it, also after the command has ended.",
    );
  const list = stage
    .command("list")
    .summary("list the latest staged changes and their results")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { changes } = await clientOf(cli, options).v1.stages.$get();
      await print(cli.terminal, options.output, changes, () => tableOf(changes));
    });
  examples(list, "meshctl rollout stage list");
  for (const verb of Object.keys(VERBS) as Verb[]) {
    // A confirmation skips the checks, so it must never reach another operator's newer change.
    const [name, usual] = verb === "confirm" ? ["<id>", ""] : ["[id]", " (default: the latest)"];
    const command = stage
      .command(verb)
      .summary(VERBS[verb])
      .argument(name, `id of the change${usual}`)
      .addOption(outputOption())
      .addOption(contextOption())
      .action((id, options) => run(cli, verb, id, options));
    examples(command, `meshctl rollout stage ${verb} 3f9c01ab`);
  }
};

async function run(cli: CommandContext, verb: Verb, id: string | undefined, options: StageOptions) {
  const client = clientOf(cli, options);
  const found = (await client.v1.stages.$get()).changes.find((one) => one.id === (id ?? one.id));
  if (found === undefined)
    throw new CommandFailure("there is no such staged change", "see `meshctl rollout stage list`");
  const view = await (verb === "watch"
    ? followStages(cli.terminal, client, found)
    : client.v1.stages[":id"].$post({
        param: { id: found.id },
        json: { action: verb === "abort" ? "undo" : verb },
      }));
  await print(cli.terminal, options.output, view, () => tableOf([view]));
  if (verb !== "abort") throwIfFailed(view);
}

const tableOf = (changes: readonly StagedView[]): Table => ({
  columns: ["id", "age", "by", "state", "version", "resources", "result"],
  rows: changes.map(({ id, startedAtMs, by, state, version, resources, notes }) => [
    id,
    shortDuration(Date.now() - startedAtMs),
    by,
    state,
    `${version}`,
    `${resources[0]}${resources.length > 1 ? " and more" : ""}`,
    notes[0] ?? "",
  ]),
  empty: "no staged changes: start one with `meshctl apply --staged`",
});
