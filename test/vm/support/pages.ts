// Takes commands from the pages of docs/operations, so that a test fails when its page changes.
import { readFileSync } from "node:fs";
import type { Machine } from "./machine.ts";

/** Returns the first code block or code span of a page that contains `words`. Throws without one. */
export function codeOf(page: string, words: string): string {
  const text = readFileSync(`docs/operations/${page}.md`, "utf8");
  const found = [...text.matchAll(/```\w*\n([^`]+)```|`([^`\n]+)`/g)]
    .map(([, block, span]) => block ?? span ?? "")
    .find((code) => code.includes(words));
  if (found === undefined) throw new Error(`${page}.md has no code with "${words}"`);
  return found;
}

/** Runs a script in root's home. Returns stdout and stderr, and throws at the first failure. */
export const runScript = (machine: Machine, script: string): Promise<string> =>
  machine.sh(`set -e; exec 2>&1; cd /root; sudo() { "$@"; }\n${script}`);

/** Runs the code that `codeOf` finds for each of `words`, in order. */
export const runCode = (machine: Machine, page: string, ...words: string[]): Promise<string> =>
  runScript(machine, words.map((one) => codeOf(page, one)).join("\n"));
