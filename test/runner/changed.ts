// Finds the changed files, and the tests that are nearest to them in the import graph.
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";

const gitFiles = (...args: string[]): string[] =>
  execFileSync("git", args, { encoding: "utf8" }).split("\n").filter(existsSync);

/** The files that differ from the merge base with `base`, and the untracked ones. */
export const changedFiles = (base: string): string[] => [
  ...gitFiles("diff", "--name-only", "--merge-base", base),
  ...gitFiles("ls-files", "--others", "--exclude-standard"),
];

/** File -> the files that import it, or its types. */
function importers(): Map<string, { file: string }[]> {
  const imports = gitFiles(
    "ls-files",
    "--cached",
    "--others",
    "--exclude-standard",
    "*.ts",
  ).flatMap((file) =>
    [...readFileSync(file, "utf8").matchAll(/(?:from |import\(\s*)"([.#][^"]+)"/g)].map(
      ([, name = ""]) => ({
        file,
        target: name.startsWith("#") ? name.slice(1) : join(dirname(file), name),
      }),
    ),
  );
  return Map.groupBy(imports, ({ target }) => target);
}

/**
 * The test files that import `changed`, directly or not. Changed tests come first, then each file's
 * own test, then those in the same folder. The others follow by their distance.
 */
export function affectedTests(changed: readonly string[]): string[] {
  const graph = importers();
  const own = changed.map((file) => file.replace(/\.ts$/, ".test.ts")).filter(existsSync);
  const reached = new Set([...changed, ...own]);
  for (const target of reached) for (const { file } of graph.get(target) ?? []) reached.add(file);
  const folders = changed.flatMap((file) => [dirname(file), `${dirname(file)}/tests`]);
  const isNear = (file: string): number => Number(folders.includes(dirname(file)));
  return [...reached]
    .filter((file) => file.endsWith(".test.ts"))
    .sort((a, b) => isNear(b) - isNear(a));
}
