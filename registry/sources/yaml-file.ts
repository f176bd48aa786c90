// Reads a YAML or JSON file and validates it against a schema, with errors that name the line.
import { statSync } from "node:fs";
import type * as z from "zod";
import { pathText } from "#agent/api/parse-resource.ts";
import { issuesText, parseWithFirstIssues } from "#agent/api/schema/first-issues.ts";
import { readOneYaml } from "#agent/api/yaml/documents.ts";
import { readBoundedText, SMALL_FILE_BYTES_MAX } from "#agent/io/bounded-file.ts";
import { SourceFailure } from "./source.ts";

/** Room for the 20,000 endpoints of a source, with their ports and labels. */
const VALUES_MAX = 1_000_000;
const ERRORS_LISTED_MAX = 5;

/** Throws a SourceFailure unless `path` is a readable regular file of at most 4 MiB. */
export function readBounded(path: string): string {
  try {
    const found = statSync(path);
    if (found.isFile() && found.size <= SMALL_FILE_BYTES_MAX) return readBoundedText(path);
  } catch (cause) {
    const { code } = cause as NodeJS.ErrnoException;
    throw new SourceFailure(`cannot read ${path}: ${code}`, "let the server's user read that file");
  }
  throw new SourceFailure(`${path} is not a regular file of at most 4 MiB`, "name another file");
}

/** Throws a SourceFailure: `PATH:LINE: FIELD REASON` for the first mistakes. */
export function parseYamlFile<T>(path: string, text: string, schema: z.ZodType<T>): T {
  const refuse = (mistakes: string): SourceFailure =>
    new SourceFailure(
      mistakes,
      "correct the file; /usr/share/doc/ironmesh/docs/tasks/platforms.md has examples",
    );
  const read = readOneYaml({ location: path, text }, VALUES_MAX);
  if (!read.ok) throw refuse(read.error);
  const { value, locate } = read.value;
  if (value === null) throw refuse(`${path} is empty`);
  const parsed = parseWithFirstIssues(schema, value, ERRORS_LISTED_MAX, {
    error: ({ code, input }) =>
      code === "invalid_type" && input === undefined ? "is missing" : undefined,
  });
  if (parsed.issues.length === 0) return parsed.value;
  throw refuse(
    issuesText(parsed, ({ path, message }) => `${locate(path)}: ${pathText(path)} ${message}`),
  );
}
