// Parses the console output of `bun test`, also while it is incomplete.

export interface SkippedFile {
  readonly file: string;
  /** From the file's lines `SKIPPED suite: reason`, which test/support/base/skip.ts prints. */
  readonly reasons: Set<string>;
  readonly tests: string[];
}

export interface BunOutput {
  /** From the closing summary if there is one, else from the lines so far. */
  readonly counts: Readonly<Record<"pass" | "fail" | "skip", number>>;
  readonly hasSummary: boolean;
  readonly currentFile: string | undefined;
  /** "FILE: TEST" for each failed test. */
  readonly failures: readonly string[];
  readonly skips: readonly SkippedFile[];
}

const FILE = /^(?:::group::)?(\S+\.test\.ts):$/;
const RESULT = /^\((pass|fail|skip)\) (.*?)(?: \[[\d.]+m?s\])?$/;
/** The summary repeats the names of skipped and failed tests. */
const SUMMARY_START = /^\d+ tests? (?:skipped|failed|todo):$/m;
const CONTEXT_LINES = 30;
const EXCERPT_LINES_MAX = 240;

export function parseBunOutput(text: string): BunOutput {
  const counts = { pass: 0, fail: 0, skip: 0 };
  const files: SkippedFile[] = [];
  const failures: string[] = [];
  for (const line of linesBeforeSummary(text)) {
    const file = FILE.exec(line)?.[1];
    if (file !== undefined) files.push({ file, reasons: new Set(), tests: [] });
    const current = files.at(-1);
    if (line.startsWith("SKIPPED")) current?.reasons.add(line.replace(/^[^:]*: /, ""));
    const [, result, name = ""] = RESULT.exec(line) ?? [];
    if (result !== undefined) counts[result as keyof typeof counts] += 1;
    if (result === "skip") current?.tests.push(name);
    if (result === "fail") failures.push(`${current?.file}: ${name}`);
  }
  for (const [, count, result] of text.matchAll(/^ *(\d+) (pass|fail|skip)$/gm))
    counts[result as keyof typeof counts] = Number(count);
  return {
    counts,
    hasSummary: /^Ran \d+ tests? across /m.test(text),
    currentFile: files.at(-1)?.file,
    failures,
    skips: files.filter(({ tests }) => tests.length > 0),
  };
}

const linesBeforeSummary = (text: string): string[] =>
  (text.split(SUMMARY_START)[0] ?? "").split("\n");

/** The lines that explain the failures. A crash or a timeout prints no failure, so its cause is at the end. */
export function failureExcerpt(text: string): string {
  const lines = linesBeforeSummary(text)
    .filter((line) => !/^(\((pass|skip)\)|$)/.test(line))
    .filter((line, index, all) => !(FILE.test(line) && FILE.test(all[index + 1] ?? "")));
  const ends = lines.flatMap((line, index) => {
    if (line.startsWith("# Unhandled error")) return index + CONTEXT_LINES;
    return /^\(fail\)|NOT OK/.test(line) ? index : [];
  });
  if (ends.length === 0) return lines.slice(-2 * CONTEXT_LINES).join("\n");
  return lines
    .filter((_, index) => ends.some((end) => index <= end && index >= end - CONTEXT_LINES))
    .slice(0, EXCERPT_LINES_MAX)
    .join("\n");
}
