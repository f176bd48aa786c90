// Implements `meshctl policy test`: runs the PolicyTests of resource files without a server.
import { TRUST_DOMAIN_DEFAULT } from "#agent/api/options/server-options.ts";
import { specOf } from "#agent/api/resource.ts";
import { CommandFailure, EXIT_FAILED } from "#cli/base/failure.ts";
import {
  type AddCommand,
  filenameOption,
  outputOption,
  recursiveOption,
} from "#cli/client/command-context.ts";
import { printProblems, readValidFiles } from "#cli/commands/resource-files.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

export const addPolicyTest: AddCommand = (policy, cli) => {
  const command = policy
    .command("test")
    .summary("run the PolicyTests in resource files")
    .description(
      "Evaluates each PolicyTest against the workloads and policies in the files, without a server. Exits with 1 if a case fails, or if the files contain no test.",
    )
    .option(
      "--trust-domain <name>",
      "trust domain of the mesh, if policies name it",
      TRUST_DOMAIN_DEFAULT,
    )
    .addOption(filenameOption())
    .addOption(recursiveOption())
    .addOption(outputOption())
    .action(async (options) => {
      const { terminal, programs } = cli;
      const { resources, locate } = await readValidFiles(options, terminal);
      const cases = resources.flatMap((one) =>
        one.kind === "PolicyTest" ? specOf(one, "PolicyTest").cases : [],
      ).length;
      if (cases === 0)
        throw new CommandFailure(
          "the files contain no PolicyTest",
          "add -R to read subdirectories, or write a test",
        );
      const failures = (await programs.testPolicies(resources, options.trustDomain)).map(locate);
      const failed = new Set(failures.map(({ document, path }) => `${document} ${path}`)).size;
      if (failed > 0) cli.setExitCode(EXIT_FAILED);
      if (options.output === "table") await printProblems(failures, terminal);
      await print(
        terminal,
        options.output,
        { cases, failed, failures },
        failed > 0 ? `${failed} of ${cases} cases failed` : `${cases} of ${cases} cases passed`,
      );
    });
  examples(command, "meshctl policy test -f mesh/ -R");
};
