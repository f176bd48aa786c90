// `meshctl version`: prints the version of this executable.
import { COMMIT, VERSION } from "#cli/base/version.ts";
import { type AddCommand, outputOption } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

export const addVersion: AddCommand = (program, { terminal }) => {
  const command = program
    .command("version")
    .summary("print the version and the commit")
    .addOption(outputOption())
    .action(({ output }) =>
      print(
        terminal,
        output,
        { version: VERSION, commit: COMMIT },
        `meshctl ${VERSION} (${COMMIT})`,
      ),
    );
  examples(command, "meshctl version", "meshctl version -o json");
};
