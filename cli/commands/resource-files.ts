// Reads the resources of `-f`: files, directories and `-` for standard input.
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { readInputFiles } from "#cli/base/input-files.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import type { FileOptions } from "#cli/client/command-context.ts";
import { colours } from "#cli/output/output.ts";
import { FileListing } from "./file-listing.ts";

export interface FromFiles {
  readonly resources: readonly ResourceDocument[];
  readonly problems: readonly Problem[];
  readonly skippedDirectories: readonly string[];
  /** Adds file and line to a problem that concerns one of these resources. */
  locate(problem: Problem): Problem;
}

/** Reads all resources, and collects the problems of every file. */
export async function readFiles(
  { filename: paths, recursive }: FileOptions,
  terminal: Terminal,
): Promise<FromFiles> {
  if (paths.length === 0) throw usage("the file is missing", "give -f FILE, -f DIRECTORY or -f -");
  const { files, warnings, skippedDirectories } = new FileListing(paths, recursive === true);
  const input = await readInputFiles(files, terminal);
  const { readResourceFiles, locateProblem } = await import("#agent/api/read-yaml.ts");
  const { resources, problems, locations } = readResourceFiles(input);
  return {
    resources,
    problems: [...warnings, ...problems],
    skippedDirectories,
    locate: (problem) => locateProblem(problem, locations),
  };
}

/** Reads resources for sending. Prints all problems, and throws if any is an error. */
export async function readValidFiles(options: FileOptions, terminal: Terminal): Promise<FromFiles> {
  const read = await readFiles(options, terminal);
  const { resources, problems } = read;
  await printProblems(problems, terminal);
  const errors = problems.filter((p) => p.severity === "error").length;
  if (errors > 0)
    throw new CommandFailure(
      `${errors} ${errors === 1 ? "error" : "errors"}: nothing was sent`,
      "correct them; /usr/share/doc/ironmesh/docs/reference/resources.md lists every field",
    );
  if (resources.length === 0)
    throw new CommandFailure(
      `no resources in ${options.filename.join(", ")}`,
      "a resource has apiVersion, kind, metadata and spec; /usr/share/doc/ironmesh/docs/examples has some",
    );
  return read;
}

export async function printProblems(
  problems: readonly Problem[],
  terminal: Terminal,
): Promise<void> {
  if (problems.length === 0) return;
  const { problemText } = await import("#agent/api/problem-text.ts");
  const { red, yellow } = await colours(terminal.isColour);
  for (const problem of problems)
    terminal.err((problem.severity === "error" ? red : yellow)(problemText(problem)));
}
