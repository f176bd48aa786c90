// Reads a YAML or JSON file and validates it against a schema, with errors that name the line.
import { readFileSync, statSync } from "node:fs";
import { isNode, LineCounter, parseDocument } from "yaml";
import type * as z from "zod";
import { pathText } from "#agent/api/parse-resource.ts";
import { SourceFailure } from "./source.ts";

const FILE_BYTES_MAX = 4_194_304;
const ERRORS_LISTED_MAX = 5;

/** Throws a SourceFailure unless `path` is a readable regular file of at most 4 MiB. */
export function readBounded(path: string): string {
  try {
    const found = statSync(path);
    if (found.isFile() && found.size <= FILE_BYTES_MAX) return readFileSync(path, "utf8");
  } catch (cause) {
    const { code } = cause as NodeJS.ErrnoException;
    throw new SourceFailure(`cannot read ${path}: ${code}`, "let the server's user read that file");
  }
  throw new SourceFailure(`${path} is not a regular file of at most 4 MiB`, "name another file");
}

/** Throws a SourceFailure: `PATH:LINE: FIELD REASON` for the first mistakes. */
export function parseYamlFile<T>(path: string, text: string, schema: z.ZodType<T>): T {
  const lineCounter = new LineCounter();
  const document = parseDocument(text, { lineCounter, prettyErrors: false });
  const at = (offset: number): string => `${path}:${lineCounter.linePos(offset).line}`;
  const refuse = (mistakes: readonly string[]): SourceFailure =>
    new SourceFailure(
      mistakes.slice(0, ERRORS_LISTED_MAX).join("; "),
      "correct the file; /usr/share/doc/ironmesh/docs/tasks/platforms.md has examples",
    );
  if (document.errors.length > 0)
    throw refuse(document.errors.map(({ pos, message }) => `${at(pos[0])}: ${message}`));
  if (document.contents === null) throw refuse([`${path} is empty`]);
  const parsed = schema.safeParse(document.toJS(), {
    error: ({ code, input }) =>
      code === "invalid_type" && input === undefined ? "is missing" : undefined,
  });
  if (parsed.success) return parsed.data;
  throw refuse(
    parsed.error.issues.map(({ path: field, message }) => {
      const nodes = field.map((_, i) => document.getIn(field.slice(0, i + 1), true));
      const offset = nodes.findLast(isNode)?.range?.[0] ?? 0;
      return `${at(offset)}: ${pathText(field)} ${message}`;
    }),
  );
}
