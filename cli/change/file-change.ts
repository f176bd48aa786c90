// Builds the change of `apply` and `diff` from files, with kubectl's options for an ApplySet.
import type { Command, OptionValues } from "commander";
import { APPLY_SET_NAME } from "#agent/api/operator/apply-set.ts";
import type { ApplySetRequest } from "#agent/api/operator/operator-api.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import {
  type CommandContext,
  clientOf,
  filenameOption,
  type OptionsOf,
  recursiveOption,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { readValidFiles } from "#cli/commands/resource-files.ts";
import type { Change } from "./change-flow.ts";

type FileChangeOptions = OptionsOf<typeof withFileChange<Record<never, never>>> & ServerOptions;

export const withFileChange = <Options extends OptionValues>(command: Command<[], Options>) =>
  command
    .addOption(filenameOption())
    .addOption(recursiveOption())
    .option("--applyset <name>", "make the resources members of this named set")
    .option("--prune", "delete the members of the set that the files no longer contain")
    .option("--force-conflicts", "take over resources that belong to another set");

/** Throws if a file is invalid, or if a prune's input is empty or incomplete. */
export async function readChange(cli: CommandContext, options: FileChangeOptions) {
  const applySet = parseApplySet(options);
  const { resources, locate, skippedDirectories } = await readValidFiles(options, cli.terminal);
  if (options.prune === true && skippedDirectories.length > 0)
    throw new CommandFailure(
      `--prune needs the complete input, but ${skippedDirectories.join(", ")} was skipped`,
      options.recursive === true ? "repair or remove the broken link" : "add -R",
    );
  const client = clientOf(cli, options);
  const change: Change = {
    isPrune: options.prune === true,
    resources,
    send: (how) => client.v1.apply.$post({ json: { documents: resources, applySet }, query: how }),
    locate,
  };
  return { client, change, resources };
}

function parseApplySet(options: FileChangeOptions): ApplySetRequest | undefined {
  const { applyset: name, prune, forceConflicts } = options;
  if (name === undefined) {
    if (prune === undefined && forceConflicts === undefined) return undefined;
    throw usage(`${prune ? "--prune" : "--force-conflicts"} needs a set`, "add --applyset NAME");
  }
  if (!APPLY_SET_NAME.test(name))
    throw usage(
      "--applyset must be at most 63 of a-z, 0-9, - and ., with a letter or digit at each end",
    );
  return { name, prunes: prune, forcesConflicts: forceConflicts };
}
