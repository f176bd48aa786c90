// Prints command output as a table, JSON or YAML. The packages are loaded on first use.

import { escapeJsonForTerminal } from "#agent/base/log.ts";
import { usage } from "#cli/base/failure.ts";
import { type Lines, linesOf, OWN_CSI, safeText } from "#cli/base/safe-text.ts";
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
  readonly empty?: Lines | undefined;
}

/** Prints `value` for JSON and YAML, and otherwise `table`, which may be a message. */
export async function print(
  terminal: Terminal,
  format: Format,
  value: unknown,
  table: Lines | (() => Table) = "",
): Promise<void> {
  if (format === "json") terminal.out(linesOf(jsonText(value, 2)));
  else if (format === "yaml") terminal.out(linesOf(await yamlText(value)));
  else if (typeof table !== "function") terminal.out(table);
  else terminal.out(await tableLines(table(), terminal.isColour));
}

export const tableLines = async (table: Table, isColour: boolean): Promise<string[]> =>
  linesOf(await tableText(table, isColour));

export async function yamlText(value: unknown): Promise<string> {
  return (await import("./yaml-package.ts")).toYaml(value);
}

const COLUMN_GAP = 2;
const NOT_PRINTABLE_ASCII = /[^ -~]/;

/** The table packages need quadratic time: cli-table3 took 14 s for 16,000 rows. */
export async function tableText(table: Table, isColour: boolean): Promise<string> {
  if (table.rows.length === 0) return safeText(table.empty ?? "");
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

/** For a cell of a table or of a CSV file, which can hold no tab either. */
export const clean = (text: string): string => safeText(text).replaceAll("\t", " ");

export const jsonText = (value: unknown, indent?: number): string =>
  escapeJsonForTerminal(JSON.stringify(value, undefined, indent));

/** Only these colours pass safeText(). */
export async function colours(isColour: boolean): Promise<Colours> {
  const { picocolors } = await import("./colour-package.ts");
  const all = picocolors.createColors(isColour);
  const own = (name: keyof Colours) => {
    const [open, close] = all[name](" ").replaceAll("\x1b[", OWN_CSI).split(" ");
    return (text: string) => `${open}${text}${close}`;
  };
  return {
    red: own("red"),
    green: own("green"),
    yellow: own("yellow"),
    dim: own("dim"),
    bold: own("bold"),
  };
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
