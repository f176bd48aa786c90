// Declares the options of a program as a table. The type, the help and the parser derive from it.
import { err, ok, type Result } from "#agent/base/result.ts";

export interface ValueType<T> {
  /** Completes the sentence "--NAME must be". */
  readonly expected: string;
  /** Returns undefined for invalid text. */
  parse(text: string): T | undefined;
}

export interface OptionRow {
  /** `--name <value>`, or a switch: `--name` gives true, and `--no-name` gives false. */
  readonly flags: string;
  /** An option without it is hidden. */
  readonly help?: string;
  /** Default: any text. */
  readonly type?: ValueType<unknown>;
  /** As a user would write it. */
  readonly default?: string;
  /** The value is a list. Otherwise the last occurrence wins. */
  readonly isRepeatable?: true;
}
export type OptionTable = Readonly<Record<string, OptionRow>>;

/** The texts of each option that occurs, by its name without dashes. A switch has none. */
export type GivenOptions = Readonly<Record<string, readonly string[]>>;

export type OptionValues<Table> = { readonly [Key in keyof Table]: RowValue<Table[Key]> };
type RowValue<Row> = Row extends { flags: `${string}>` }
  ? Row extends { isRepeatable: true }
    ? readonly Parsed<Row>[]
    : Parsed<Row> | (Row extends { default: string } ? never : undefined)
  : boolean;
type Parsed<Row> = Row extends { type: ValueType<infer T> } ? T : string;

/** The error names the first invalid option, and the form that it needs. */
export function parseOptions<Table extends OptionTable>(
  table: Table,
  given: GivenOptions,
): Result<OptionValues<Table>, string> {
  const values: Record<string, unknown> = {};
  for (const [key, row] of Object.entries(table)) {
    const name = optionName(row);
    const texts = given[name] ?? (row.default === undefined ? [] : [row.default]);
    const parsed = texts.map((text) => (row.type ? row.type.parse(text) : text));
    const invalid = texts[parsed.indexOf(undefined)];
    if (row.type && invalid !== undefined)
      return err(invalidValueText(`--${name}`, row.type, invalid));
    if (isSwitch(row)) values[key] = name in given !== name.startsWith("no-");
    else values[key] = row.isRepeatable ? parsed : parsed.at(-1);
  }
  return ok(values as OptionValues<Table>);
}

export const invalidValueText = (flag: string, type: ValueType<unknown>, text: string): string =>
  `${flag} must be ${type.expected}, not ${JSON.stringify(text)}`;

export const optionName = ({ flags }: OptionRow): string => flags.replace(/^--| .*/g, "");
export const isSwitch = ({ flags }: OptionRow): boolean => !flags.endsWith(">");

export function optionHelp(row: OptionRow): [flags: string, text: string] {
  const usual = row.default === undefined ? "" : ` (default: ${row.default})`;
  return [row.flags, `${row.help}${row.isRepeatable ? "; repeatable" : ""}${usual}`];
}

export const wholeNumber = (min: number, max: number): ValueType<number> => ({
  expected: `a whole number from ${min} to ${max}`,
  parse: (text) =>
    /^[0-9]+$/.test(text) && Number(text) >= min && Number(text) <= max ? Number(text) : undefined,
});

/** The `help` and `type` of an option that takes one of some words. */
export function choice<const T extends string>(help: string, ...words: readonly T[]) {
  const expected = `${words.slice(0, -1).join(", ")} or ${words.at(-1)}`;
  const type: ValueType<T> = { expected, parse: (text) => words.find((word) => word === text) };
  return { help: `${help}: ${expected}`, type };
}

export const CONFIG_OPTION = {
  flags: "--config <file>",
  help: "read options from this file, one per line without the dashes; the command line overrides a value, and extends a list",
} as const;

export const LOG_LEVEL_OPTION = {
  flags: "--log-level <level>",
  ...choice("log level", "error", "warn", "info", "debug"),
  default: "info",
} as const;
