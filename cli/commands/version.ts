import { COMMIT, VERSION } from "../base/version.ts";
import {
  type AddCommand,
  examples,
  type OutputOptions,
  withOutput,
} from "../client/command-context.ts";
import { print } from "../output/output.ts";

export const addVersion: AddCommand = (program, { terminal }) => {
  const command = program
    .command("version")
    .description("Shows which version this is.")
    .action(({ output }: OutputOptions) =>
      print(terminal, output, { version: VERSION, commit: COMMIT }, () => ({
        columns: [],
        rows: [],
        empty: `meshctl ${VERSION} (${COMMIT})`,
      })),
    );
  withOutput(command);
  examples(command, "meshctl version", "meshctl version -o json");
};
