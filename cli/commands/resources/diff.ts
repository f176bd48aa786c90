// Implements `meshctl diff`: shows the result of a dry run of `meshctl apply`, line by line.
import type { Command } from "commander";
import { withModuleDigests } from "#agent/api/extensions/plugin-resources.ts";
import { applySetOf, withApplySet } from "#agent/api/operator/apply-set.ts";
import { canonicalJson, refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { lineDiff } from "#agent/base/format/line-diff.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { dryRunChange, printEffects, titleOfRef } from "#cli/change/change-flow.ts";
import { readChange, withFileChange } from "#cli/change/file-change.ts";
import { findRisks } from "#cli/change/risks.ts";
import {
  type AddCommand,
  type CommandContext,
  contextOption,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { colours, print, yamlText } from "#cli/output/output.ts";

interface ResourceDiff {
  readonly ref: string;
  readonly change: keyof typeof SUFFIXES;
  readonly lines: readonly string[];
}

/** As in kubectl and diff(1). */
const EXIT = { same: 0, different: 1, failed: 2 };
const SUFFIXES = { created: " (new)", deleted: " (deleted)", configured: "" };

const defineDiff = (program: Command) =>
  withFileChange(program.command("diff"))
    .summary("compare files with the stored resources")
    .description(
      "Shows the changes that `meshctl apply` would make, and their effects. Exits with 0 if there are none, and with 1 if there are changes. Exits with 2 if the command fails or the change is invalid.",
    )
    .addOption(outputOption())
    .addOption(contextOption());
type DiffOptions = OptionsOf<typeof defineDiff>;

export const addDiff: AddCommand = (program, cli) => {
  const command = defineDiff(program).action((options) => diff(cli, options));
  examples(
    command,
    "meshctl diff -f canary.yaml && echo up to date",
    "meshctl diff -f mesh/ -R --applyset mesh --prune -o json",
  );
};

async function diff(cli: CommandContext, options: DiffOptions): Promise<void> {
  const { terminal } = cli;
  cli.setExitCode(EXIT.failed); // for any error below
  const { client, change: request, resources } = await readChange(cli, options);
  const plan = await dryRunChange(terminal, request);
  const isNeeded = plan.results.some(
    ({ change }) => change === "configured" || change === "deleted",
  );
  const stored = byRef(isNeeded ? (await client.v1.resources.$get({ query: {} })).resources : []);
  const wanted = byRef(resources);
  const changes: ResourceDiff[] = [];
  for (const { ref, change } of plan.results) {
    if (change === "unchanged") continue;
    const [before, written] = [stored.get(ref), wanted.get(ref)];
    const after = written && withApplySet(written, options.applyset ?? applySetOf(before));
    changes.push({ ref, change, lines: lineDiff(await textOf(before), await textOf(after)) });
  }
  if (options.output === "table") {
    await printChanges(terminal, changes);
  } else {
    const { version, warnings, opened = [], weakened = [], prediction } = plan;
    const risks = findRisks(plan, request.isPrune);
    const result = { version, changes, risks, opened, weakened, warnings, prediction };
    await print(terminal, options.output, result);
  }
  printEffects(terminal, plan);
  cli.setExitCode(changes.length === 0 ? EXIT.same : EXIT.different);
}

async function printChanges(terminal: Terminal, changes: readonly ResourceDiff[]): Promise<void> {
  const { red, green, bold } = await colours(terminal.isColour);
  for (const { ref, change, lines } of changes) {
    terminal.out(bold(`${titleOfRef(ref)}${SUFFIXES[change]}`));
    for (const line of lines)
      terminal.out(line.startsWith("-") ? red(line) : line.startsWith("+") ? green(line) : line);
  }
}

const byRef = (documents: readonly ResourceDocument[]) =>
  new Map(documents.map((one) => [refOf(one), one]));

/** YAML with a canonical field order, without the fields that files cannot set. */
async function textOf(document: ResourceDocument | undefined): Promise<string> {
  if (document === undefined) return "";
  const {
    apiVersion,
    kind,
    spec,
    metadata: { creationTimestamp: _, ...metadata },
  } = withModuleDigests(document);
  return await yamlText(JSON.parse(canonicalJson({ apiVersion, kind, metadata, spec })));
}
