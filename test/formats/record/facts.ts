// A record is a set of facts, each a path and one of its values. docs/development/formats.md explains
// the notation. A path is the format's name, and then these segments:
//
//   .field   a required field     .field?  an optional one     (name)  a variant, or a list's entry
//   []       an array's items     [0]      a tuple's item      {}      a map's values

export type Fact = readonly [path: string, value: string];

/** The value of a path whose reader rejects additions at it and below it. */
export const CLOSED = "closed";
/** The value of a path that only users' programs read, so that a new required field harms nobody. */
export const OUTPUT = "output";

const SEGMENT = /\([^)]*\)|\[\d*\]|\{\}|\.?[^.([{]+/g;
const HEADING = /^[^.([{]+(?:\([^)]*\))?/;
const ALTERNATIVE = " | ";

const plain = (text: string): string => text.replaceAll(": ", ":").replace(/\s+/g, " ");
export const entry = (name: string): string => `(${plain(name).replace(/[()]/g, "")})`;
export const field = (name: string, isRequired: boolean): string =>
  `.${plain(name).replace(/[.([{?]/g, "_")}${isRequired ? "" : "?"}`;
export const below = (prefix: string, facts: readonly Fact[]): Fact[] =>
  facts.map(([path, value]) => [prefix + path, value]);

/** The path's ancestors, and last the path itself. */
export function prefixesOf(path: string): string[] {
  return [...path.matchAll(SEGMENT)].map((found) => path.slice(0, found.index + found[0].length));
}

/** One sorted line for each path. */
export function linesOf(facts: readonly Fact[]): string[] {
  const lines = [...Map.groupBy(facts, ([path]) => path)].map(([path, same]) => {
    const values = new Set(same.map(([, value]) => value.replaceAll(ALTERNATIVE, "|")));
    return `${path}: ${[...values].sort().join(ALTERNATIVE)}`.replaceAll("\n", "\\n");
  });
  return lines.sort();
}

export function factsOf(lines: readonly string[]): Fact[] {
  return lines.flatMap((line) => {
    const at = line.indexOf(": ");
    const values = line.slice(at + 2).split(ALTERNATIVE);
    return values.map((value): Fact => [line.slice(0, at), value]);
  });
}

/** Moves the common start of lines into a heading, which `git diff` shows above each change. */
export function writeLines(lines: readonly string[]): string {
  const headingOf = (line: string): string =>
    HEADING.exec(line.slice(0, line.indexOf(": ")))?.[0] ?? "";
  const sections = [...Map.groupBy(lines, headingOf)].map(([heading, own]) =>
    own.length === 1
      ? own
      : [heading, ...own.map((line) => ` ${line.slice(heading.length)}`)].join("\n"),
  );
  return `${sections.join("\n")}\n`;
}

export function readLines(text: string): string[] {
  const lines: string[] = [];
  let heading = "";
  for (const line of text.split("\n")) {
    if (line.startsWith(" ")) lines.push(heading + line.slice(1));
    else if (line.includes(": ")) lines.push(line);
    else heading = line;
  }
  return lines.sort();
}

/** `-` marks the lines that only `before` has, and `+` those that only `after` has. */
export function differenceOf(before: readonly string[], after: readonly string[]): string[] {
  const [old, now] = [new Set(before), new Set(after)];
  return [...old.symmetricDifference(now)]
    .sort()
    .map((line) => `${old.has(line) ? "-" : "+"}${line}`);
}
