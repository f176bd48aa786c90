// Stores the two records. current.txt is this tree's. since-previous.txt holds only the lines in
// which the previous release's record differs, and the hash of that whole record, so that neither
// an edit nor a merge can change it unnoticed.
import { readFileSync, writeFileSync } from "node:fs";
import { sha256Hex } from "#agent/io/sha256.ts";
import { differenceOf, readLines, writeLines } from "./facts.ts";

export const CURRENT_FILE = "test/formats/current.txt";
export const DIFFERENCE_FILE = "test/formats/since-previous.txt";

export interface ReleaseRecord {
  readonly version: string;
  readonly lines: readonly string[];
}

const headOf = ({ version, lines }: ReleaseRecord): string =>
  `release ${version} ${sha256Hex(lines.join("\n"))}`;

export const readCurrent = (): string[] => readLines(readFileSync(CURRENT_FILE, "utf8"));

export function readPrevious(): ReleaseRecord {
  const [head = "", ...changes] = readFileSync(DIFFERENCE_FILE, "utf8").trimEnd().split("\n");
  const lines = new Set(readCurrent());
  for (const change of changes) {
    if (change.startsWith("-")) lines.add(change.slice(1));
    else lines.delete(change.slice(1));
  }
  const previous = { version: head.split(" ")[1] ?? "", lines: [...lines].sort() };
  if (headOf(previous) === head) return previous;
  throw new Error(
    `${CURRENT_FILE} and ${DIFFERENCE_FILE} no longer give the record of ${previous.version}: restore both with \`git checkout main -- ${CURRENT_FILE} ${DIFFERENCE_FILE}\`, and run \`npm run formats\``,
  );
}

export function writeRecords(current: readonly string[], previous: ReleaseRecord): void {
  writeFileSync(CURRENT_FILE, writeLines(current));
  const lines = [headOf(previous), ...differenceOf(previous.lines, current)];
  writeFileSync(DIFFERENCE_FILE, `${lines.join("\n")}\n`);
}
