// Formats the findings of `meshctl check` as text: by group, each with its remedy, and a summary
// line.

import { countsOf, type Finding, GROUPS, type Level } from "#cli/host/finding.ts";
import { colours } from "#cli/output/output.ts";

const LEVEL_LABELS: Readonly<Record<Level, string>> = {
  ok: "ok",
  warning: "warning",
  error: "ERROR",
};

/** With `onlyProblems`, passed checks are counted but not listed. */
export async function reportLines(
  findings: readonly Finding[],
  { onlyProblems, isColour }: { readonly onlyProblems: boolean; readonly isColour: boolean },
): Promise<string[]> {
  const { bold, green, yellow, red } = await colours(isColour);
  const paint = { ok: green, warning: yellow, error: red };
  const listed = onlyProblems ? findings.filter(({ level }) => level !== "ok") : findings;
  const lines = GROUPS.flatMap((group) => {
    const ofGroup = listed.filter((one) => one.group === group);
    if (ofGroup.length === 0) return [];
    return [
      bold(group),
      ...ofGroup.flatMap(({ level, message, hint }) => [
        `  ${paint[level](LEVEL_LABELS[level].padEnd(8))}${message}`,
        ...(hint === undefined ? [] : [`  ${" ".repeat(8)}next: ${hint}`]),
      ]),
    ];
  });
  const counts = countsText(findings);
  return onlyProblems ? [counts, ...lines] : [...lines, counts];
}

export function countsText(findings: readonly Finding[]): string {
  const { ok, warning, error } = countsOf(findings);
  return `${ok} ok, ${warning} ${warning === 1 ? "warning" : "warnings"}, ${error} ${error === 1 ? "error" : "errors"}`;
}
