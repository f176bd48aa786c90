// Implements `meshctl diff`: compares resource files with the stored resources.
import { withModuleDigests } from "../../../agent/api/extensions/plugin-resources.ts";
import { canonicalJson, refOf, titleOf } from "../../../agent/api/resource.ts";
import type { ResourceDocument } from "../../../agent/api/schema/document.ts";
import { lineDiff } from "../../../agent/base/format/line-diff.ts";
import { EXIT_FAILED } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  type FileOptions,
  type ServerOptions,
  withFiles,
  withServer,
} from "../../client/command-context.ts";
import { examples } from "../../help/help.ts";
import { colours, yamlText } from "../../output/output.ts";
import { readValidFiles } from "../resource-files.ts";

type DiffOptions = FileOptions & ServerOptions;

export const addDiff: AddCommand = (program, cli) => {
  const command = program
    .command("diff")
    .summary("compare files with the stored resources")
    .description(
      "Shows the changes that `meshctl apply` would make. Exits with 0 if there are none, and with 1 if there are changes or the command fails.",
    )
    .action((options: DiffOptions) => diff(cli, options));
  withServer(withFiles(command));
  examples(command, "meshctl diff -f mesh/", "meshctl diff -f canary.yaml && echo up to date");
};

async function diff(cli: CommandContext, options: DiffOptions): Promise<void> {
  const { terminal } = cli;
  const { resources: wanted } = await readValidFiles(options.filename, terminal);
  const { resources } = await clientOf(cli, options).list({});
  const stored = new Map(resources.map((doc) => [refOf(doc), undated(withModuleDigests(doc))]));
  const { red, green, bold } = await colours(terminal.isColour);
  const paint = (line: string): string =>
    line.startsWith("-") ? red(line) : line.startsWith("+") ? green(line) : line;
  for (const doc of wanted.map((one) => withModuleDigests(one))) {
    const before = stored.get(refOf(doc));
    if (before !== undefined && canonicalJson(before) === canonicalJson(doc)) continue;
    cli.setExitCode(EXIT_FAILED);
    terminal.out(bold(`${titleOf(doc)}${before === undefined ? " (new)" : ""}`));
    const lines = lineDiff(before === undefined ? "" : await sorted(before), await sorted(doc));
    for (const line of lines) terminal.out(paint(line));
  }
}

/** Drops creationTimestamp, which files cannot set. */
const undated = ({ metadata, ...document }: ResourceDocument): ResourceDocument => {
  const { creationTimestamp: _, ...others } = metadata;
  return { ...document, metadata: others };
};

/** YAML with a canonical field order, so that only meaningful differences show. */
const sorted = (doc: ResourceDocument): Promise<string> => yamlText(JSON.parse(canonicalJson(doc)));
