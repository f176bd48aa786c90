// Line-by-line diff of two texts, in the style of `diff -u`.
import { structuredPatch } from "diff";

const CONTEXT_LINES = 3;
/**
 * Myers' algorithm makes up to (edits × lines) comparisons, and tries up to edits² paths. Above
 * either limit, all lines are shown as removed and added.
 */
const EDITS_MAX = 1_000;
const COMPARISONS_MAX = 8_000_000;

/**
 * Returns no lines if the texts are equal. Each line starts with `-`, `+` or a space. Unchanged
 * lines outside the context become `...`.
 */
export function lineDiff(before: string, after: string): string[] {
  if (before === after) return [];
  const [a, b] = [splitLines(before), splitLines(after)];
  const patch = structuredPatch("", "", joinLines(a), joinLines(b), undefined, undefined, {
    context: CONTEXT_LINES,
    maxEditLength: Math.min(EDITS_MAX, Math.ceil(COMPARISONS_MAX / (a.length + b.length))),
  });
  if (patch === undefined)
    return [...a.map((line) => `- ${line}`), ...b.map((line) => `+ ${line}`)];
  const shown = patch.hunks.flatMap(({ oldStart, lines }) => [
    ...(oldStart > 1 ? ["..."] : []),
    ...lines.map((line) => `${line[0]} ${line.slice(1)}`),
  ]);
  const { oldStart = 1, oldLines = 0 } = patch.hunks.at(-1) ?? {};
  return oldStart + oldLines > a.length ? shown : [...shown, "..."];
}

const splitLines = (text: string): string[] =>
  text === "" ? [] : text.replace(/\n$/, "").split("\n");

/** Ends every line, so that the patch has no "No newline at end of file". */
const joinLines = (lines: readonly string[]): string => lines.map((line) => `${line}\n`).join("");
