// Implements `meshctl resource validate`: checks resource files locally, and optionally against the config
// server.
import type { Problem } from "#agent/base/result.ts";
import { EXIT_FAILED } from "#cli/base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  type FileOptions,
  type OutputOptions,
  type ServerOptions,
  withFiles,
  withOutput,
  withServer,
} from "#cli/client/command-context.ts";
import { printProblems, readFiles } from "#cli/commands/resource-files.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

interface ValidateOptions extends FileOptions, OutputOptions, ServerOptions {
  readonly server?: true;
}

export const addValidate: AddCommand = (program, cli) => {
  const command = program
    .command("validate")
    .summary("validate resource files")
    .description(
      "Validates the resources in the files without a server, and reports all problems at once.",
    )
    .option(
      "--server",
      "also compile them on the config server, together with the stored resources",
    )
    .action((options: ValidateOptions) => validate(cli, options));
  withServer(withOutput(withFiles(command)));
  examples(
    command,
    "meshctl resource validate -f mesh/",
    "meshctl resource validate -f canary.yaml --server",
  );
};

async function validate(cli: CommandContext, options: ValidateOptions): Promise<void> {
  const { terminal } = cli;
  const { resources, problems: local, locate } = await readFiles(options, terminal);
  const problems: Problem[] = [...local];
  if (options.server === true && !hasErrors(problems))
    problems.push(...(await clientOf(cli, options).validate(resources)).problems.map(locate));
  if (hasErrors(problems)) cli.setExitCode(EXIT_FAILED);
  if (options.output === "table") await printProblems(problems, terminal);
  const isValid = !hasErrors(problems);
  await print(terminal, options.output, { isValid, problems }, () => ({
    columns: [],
    rows: [],
    empty: isValid
      ? `${resources.length} ${resources.length === 1 ? "resource is" : "resources are"} valid`
      : "not valid",
  }));
}

const hasErrors = (problems: readonly Problem[]): boolean =>
  problems.some((p) => p.severity === "error");
