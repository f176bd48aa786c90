// Implements `meshctl resource schema`: prints the JSON Schema of resource files.
import { linesOf } from "#cli/base/safe-text.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";

export const addSchema: AddCommand = (program, cli) => {
  const command = program
    .command("schema")
    .summary("print the JSON Schema of resource files")
    .description(
      "Prints one JSON Schema for all kinds, with which an editor completes and checks resource files. The packages install it as /usr/share/ironmesh/resources.schema.json.",
    )
    .action(async () => {
      const { resourceSchemaText } = await import("#agent/api/json-schema.ts");
      cli.terminal.out(linesOf(resourceSchemaText()));
    });
  examples(command, "meshctl resource schema > resources.schema.json");
};
