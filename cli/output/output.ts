// Prints command output as a table, JSON or YAML. The packages are loaded on first use.
import { escapeJsonForTerminal } from "#agent/base/log.ts";
import { usage } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";

export const FORMATS = ["table", "json", "yaml"] as const;
export type Format = (typeof FORMATS)[number];
export type Colours = Record<"red" | "green" | "yellow" | "dim" | "bold", (text: string) => string>;

export function parseFormat(text: string): Format {
  const found = FORMATS.find((format) => format === text);
  if (found === undefined)
    throw usage(`${JSON.stringify(text)} is not an output format; known are ${FORMATS.join(", ")}`);
  return found;
}

export interface Table {
  readonly columns: readonly string[];
  readonly rows: readonly (readonly string[])[];
  /** Returns a row's colour function, or undefined for no colour. */
  readonly paint?: (row: number) => ((cell: string) => string) | undefined;
  /** Printed instead of the table if there are no rows. */
  readonly empty?: string | undefined;
}

/** Prints `value` for JSON and YAML, and otherwise `table`, which may be a message. */
export async function print(
  terminal: Terminal,
  format: Format,
  value: unknown,
  table: string | (() => Table) = "",
): Promise<void> {
  if (format === "json") terminal.out(jsonText(value, 2));
  else if (format === "yaml") terminal.out(cleanLines((await yamlText(value)).trimEnd()));
  else if (typeof table === "string") terminal.out(table);
  else terminal.out(await tableText(table(), terminal.isColour));
}

export async function yamlText(value: unknown): Promise<string> {
  const { stringify } = await import("./yaml-package.ts");
  return stringify(value, { compat: "yaml-1.1", lineWidth: 0, aliasDuplicateObjects: false });
}

const COLUMN_GAP = 2;
const NOT_PRINTABLE_ASCII = /[^ -~]/;

/** The table packages need quadratic time: cli-table3 took 14 s for 16,000 rows. */
export async function tableText(table: Table, isColour: boolean): Promise<string> {
  if (table.rows.length === 0) return table.empty ?? "";
  const { bold } = await colours(isColour);
  // A list of key-value rows has no head.
  const head = table.columns.length === 0 ? [] : [table.columns.map((name) => name.toUpperCase())];
  const given = [...head, ...table.rows];
  // Printable ASCII needs neither cleaning nor a table of widths.
  const isPlain = !NOT_PRINTABLE_ASCII.test(given.flat().join(""));
  const rows = isPlain ? given : given.map((row) => row.map(clean));
  const wide = isPlain ? undefined : await import("./width-package.ts");
  const widthOf = (cell: string): number =>
    wide !== undefined && NOT_PRINTABLE_ASCII.test(cell) ? wide.stringWidth(cell) : cell.length;
  const widths: number[] = [];
  for (const row of rows)
    for (let i = 0; i < row.length; i++)
      widths[i] = Math.max(widths[i] ?? 1, widthOf(row[i] ?? ""));
  const lines = rows.map((row, n) => {
    const paint = n < head.length ? bold : (table.paint?.(n - head.length) ?? plain);
    const padded = (cell: string, i: number) =>
      paint(cell) + " ".repeat((widths[i] ?? 0) - widthOf(cell) + COLUMN_GAP);
    return row.map(padded).join("").trimEnd();
  });
  return lines.join("\n");
}

const plain = (text: string): string => text;

/** Control characters, line separators, and bidirectional text marks. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is taken out
const UNSAFE_CHARACTERS = /[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]/g;

/**
 * Sanitizes untrusted text, so that it can neither inject terminal escapes nor break a table's
 * lines.
 */
export const clean = (text: string): string => text.replaceAll(UNSAFE_CHARACTERS, " ");

/** Like clean(), but preserves line feeds. */
export const cleanLines = (text: string): string => text.split("\n").map(clean).join("\n");

export const jsonText = (value: unknown, indent?: number): string =>
  escapeJsonForTerminal(JSON.stringify(value, undefined, indent));

export async function colours(isColour: boolean) {
  const { picocolors } = await import("./colour-package.ts");
  return picocolors.createColors(isColour);
}

/** Describes a host's clock skew, such as `its clock is 12m ahead`. */
export const clockSkewText = (aheadMs: number): string =>
  `its clock is ${shortDuration(Math.abs(aheadMs))} ${aheadMs < 0 ? "behind" : "ahead"}`;

/** Formats a duration in one unit: `3d`, `4h`, `12m` or `40s`. */
export function shortDuration(ms: number): string {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds}s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)}m`;
  if (seconds < 172_800) return `${Math.round(seconds / 3600)}h`;
  return `${Math.round(seconds / 86_400)}d`;
}
