// Implements `meshctl apply`: validates resource files and stores them atomically on the config
// server.
import { runChange } from "#cli/change/change-flow.ts";
import { withChangeOptions } from "#cli/change/change-options.ts";
import { readChange, withFileChange } from "#cli/change/file-change.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";

export const addApply: AddCommand = (program, cli) => {
  const command = withFileChange(withChangeOptions(program.command("apply")))
    .summary("create or update resources from files")
    .description(
      "Creates or updates all resources in the files atomically. It validates them first, and reports each problem with its file and line. A change that gives live calls new settings runs in stages, and is stored only with evidence that it works. Other risks need a confirmation.",
    )
    .action(async (options) => {
      const { client, change } = await readChange(cli, options);
      await runChange(cli.terminal, client, change, options);
    });
  examples(
    command,
    "meshctl apply -f canary.yaml",
    "meshctl apply -f mesh/ --dry-run",
    "meshctl apply -f mesh/ -R --applyset mesh --prune",
    "cat policy.yaml | meshctl apply -f -",
  );
};
