// Reads an options file for a service: command-line options, one per line and without dashes. The
// same parser validates both forms, so a file accepts exactly the command line's options and
// ignores nothing.
//
//   # /etc/ironmesh/agent.conf
//   metrics 10.0.0.5:15020
//   no-dns

import { existsSync } from "node:fs";
import {
  type GivenOptions,
  invalidValueText,
  isSwitch,
  type OptionRow,
  optionName,
} from "#agent/api/options/option-table.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { usage } from "#cli/base/failure.ts";

const FILE_BYTES_MAX = 65_536;
const LINE = /^([a-z][a-z0-9-]*)(?:\s+(\S.*))?$/;
/** The syntax of other formats. In a path or a name, it would silently become part of the value. */
const FOREIGN_SYNTAX: readonly (readonly [pattern: RegExp, problem: string, hint: string])[] = [
  [/(?:^|\s)(?:[#;]|\/\/\s)|#\s/, "includes a comment", "move the comment to a line of its own"],
  [/^(?:=|:\s)/, "begins with = or :", "write only a space between the name and the value"],
  [/^["'`\u2018-\u201f]/, "is in quotes", "remove them; a value may contain spaces"],
  [/^[~%]|\$[{(A-Z]|\{\{/, "has a variable or ~, which nothing expands", "write the value itself"],
  [/\s--[a-z]|[\\;,]$/, "runs into another option", "write each option alone on its line"],
  [/[\p{C}\u00a0\ufffd]/u, "has an invisible or invalid character", "type it again, in UTF-8"],
];

/** Adds the options of the file, if there is one. `typed` overrides a value, and leads a list. */
export function withConfigFile(
  rows: readonly OptionRow[],
  typed: GivenOptions,
  path: string | undefined,
): GivenOptions {
  if (path === undefined) return typed;
  const merged = { ...readConfigFile(rows, path) };
  for (const [name, texts] of Object.entries(typed)) {
    const stored = merged[name] ?? [];
    merged[name] = rowOf(rows, name)?.isRepeatable ? [...texts, ...stored] : [...stored, ...texts];
  }
  return merged;
}

export const readConfigFile = (rows: readonly OptionRow[], path: string): GivenOptions =>
  splitLines(rows, read(path).split(/\r\n?|\n/), path);

/** Throws a usage error with `origin` and the line number, for a line that is not in `rows`. */
export function splitLines(
  rows: readonly OptionRow[],
  lines: readonly string[],
  origin: string,
): GivenOptions {
  const given: Record<string, readonly string[]> = {};
  for (const [index, text] of lines.entries()) {
    const line = text.trim();
    if (line === "" || line.startsWith("#")) continue;
    const { name, value } = splitLine(rows, line, `${origin}:${index + 1}`);
    given[name] = (given[name] ?? []).concat(value ?? []);
  }
  return given;
}

function splitLine(rows: readonly OptionRow[], line: string, place: string) {
  const [, name = "", value] = LINE.exec(line) ?? [];
  // A template that fails to expand its line breaks would otherwise hide options inside a path or a name.
  if (line.includes("\\n"))
    throw usage(`${place}: the line contains a literal \\n`, "write each option on its own line");
  if (line.includes("\0")) throw usage(`${place}: the line is not text`, "save the file as UTF-8");
  if (name === "config" || name === "check-config")
    throw usage(`${place}: a file of options cannot name another one`);
  const row = rowOf(rows, name);
  if (row === undefined)
    throw usage(
      `${place}: ${JSON.stringify(name || line.slice(0, 80))} is not an option`,
      "write `name value`, as --help lists it but without the dashes, or `# a comment`",
    );
  const [, problem, hint] = FOREIGN_SYNTAX.find(([form]) => form.test(value ?? "")) ?? [];
  if (problem !== undefined) {
    // 0.1.0 took such a value literally. With the corrected one, a server would create a new CA.
    const first = existsSync(`${value}`)
      ? `first rename ${JSON.stringify(value)}, which exists; `
      : "";
    throw usage(`${place}: the value of ${name} ${problem}`, first + hint);
  }
  if (isSwitch(row) !== (value === undefined))
    throw usage(`${place}: write \`${row.flags.slice(2)}\``);
  if (value !== undefined && row.type !== undefined && row.type.parse(value) === undefined)
    throw usage(`${place}: ${invalidValueText(`--${name}`, row.type, value)}`);
  return { name, value };
}

/** The reverse of splitLines(). */
export const optionLines = (given: GivenOptions): string[] =>
  Object.entries(given).flatMap(([name, texts]) =>
    texts.length === 0 ? name : texts.map((text) => `${name} ${text}`),
  );

const rowOf = (rows: readonly OptionRow[], name: string) =>
  rows.find((row) => optionName(row) === name);

function read(path: string): string {
  try {
    return readBoundedText(path, FILE_BYTES_MAX);
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === undefined)
      throw usage(`${path} is too large: a file of options has at most ${FILE_BYTES_MAX} bytes`);
    throw usage(`${path} cannot be read: ${code}`, "name an existing file of options");
  }
}
