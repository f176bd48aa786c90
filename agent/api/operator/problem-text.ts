// Formats a problem, so that `meshctl status` and the dashboard use the same words.
import type { MeshProblem } from "./mesh-problem.ts";

/** The text after the place, without the hint. `timeText` formats Unix milliseconds. */
export function problemText(
  { message, path, sinceMs, change }: MeshProblem,
  timeText: (atMs: number) => string,
): string {
  const onset = [
    sinceMs !== undefined && `since ${timeText(sinceMs)}`,
    change && `after ${change}`,
  ];
  return [
    message.replace(/\.$/, ""),
    path && `most recorded failures are of ${path}`,
    onset.filter(Boolean).join(", "),
  ]
    .filter(Boolean)
    .join("; ");
}

/** One line for each affected edge. */
export const affectedLines = ({ affected = [], affectedOmitted }: MeshProblem): string[] => [
  ...affected.map(({ place, message }) => `affects ${place}: ${message}`),
  ...(affectedOmitted ? [`affects ${affectedOmitted} more, which \`meshctl edges\` shows`] : []),
];
