// A list of what changes today though nothing may: one line each, under the moment when it is first seen. It is to become empty. A difference that is not
// listed fails a test, and so does a listed one that is gone. UPDATE=1 writes the list anew.
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";

/** Ends a line of a list that has no difference where the usual list has one. */
const SAME = ": as before";
/** What a line is about; undefined: this run does not ask that. */
type TitleOf = (line: string) => string | undefined;

export class KnownDifferences {
  readonly #path: string;
  readonly #usual: string | undefined;
  readonly #reported = new Set<string>();

  /** `usual`: another list that holds here too, but for what the own one says otherwise. */
  constructor(path: string, usual?: string) {
    this.#path = path;
    this.#usual = usual;
  }

  /** What is new at this moment, and what the lists have of it. */
  at(moment: string, lines: readonly string[], titleOf: TitleOf = (line) => line) {
    const found = lines.filter((line) => !this.#reported.has(line));
    for (const line of found) this.#reported.add(line);
    const isChecked = (line: string): boolean => titleOf(line) !== undefined;
    const usual = (read(this.#usual).get(moment) ?? []).filter(isChecked);
    if (process.env["UPDATE"] !== undefined) this.#update(moment, found, usual, titleOf);
    const own = (read(this.#path).get(moment) ?? []).filter(isChecked);
    const titles = new Set(own.map(titleOf));
    const known = [
      ...usual.filter((line) => !titles.has(titleOf(line))),
      ...own.filter((line) => !line.endsWith(SAME)),
    ];
    return { found: found.toSorted(), known: known.toSorted() };
  }

  #update(
    moment: string,
    found: readonly string[],
    usual: readonly string[],
    titleOf: TitleOf,
  ): void {
    const list = read(this.#path);
    const titles = new Set(found.map(titleOf));
    const lines = [
      ...(list.get(moment) ?? []).filter((line) => titleOf(line) === undefined),
      ...found.filter((line) => !usual.includes(line)),
      ...usual.filter((line) => !titles.has(titleOf(line))).map((line) => titleOf(line) + SAME),
    ];
    const parts = [...list.set(moment, lines)]
      .filter(([, of]) => of.length > 0)
      .map(([name, of]) => `# ${[name, ...of].join("\n")}\n`);
    if (parts.length === 0) rmSync(this.#path, { force: true });
    else writeFileSync(this.#path, parts.join("\n"));
  }
}

/** `# MOMENT`, then its lines. */
function read(path: string | undefined): Map<string, readonly string[]> {
  const text = path !== undefined && existsSync(path) ? readFileSync(path, "utf8") : "";
  const parts = text.split(/^# /m).filter(Boolean);
  return new Map(
    parts.map((part) => {
      const [moment = "", ...lines] = part.split("\n").filter(Boolean);
      return [moment, lines] as const;
    }),
  );
}
