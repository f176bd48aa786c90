// A golden list of known behaviour changes that should not exist. Each has one line, under the
// stage of the test where it first appears. The goal is an empty list. An unlisted difference fails
// the test, and so does a listed one that is gone. UPDATE=1 rewrites the list.
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";

/** Suffix of a line that cancels a difference of the `usual` list. */
const SAME = ": as before";
/** Returns the subject of a line, or undefined if this run does not check it. */
type TitleOf = (line: string) => string | undefined;

export class KnownDifferences {
  readonly #path: string;
  readonly #usual: string | undefined;
  readonly #reported = new Set<string>();

  /** `usual`: a base list that also applies, except where the list at `path` overrides it. */
  constructor(path: string, usual?: string) {
    this.#path = path;
    this.#usual = usual;
  }

  /** Returns the differences first found at this stage, and those that the lists expect there. */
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

/** Parses a list: each `# MOMENT` heading is followed by its lines. */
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
