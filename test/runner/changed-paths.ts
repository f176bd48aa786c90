// Lists what a branch has changed, for `npm run check` and `npm run test:changed`.
import { execFileSync } from "node:child_process";

const git = (...args: string[]): string => execFileSync("git", args, { encoding: "utf8" });

/** The commit at which the branch left `revision`, and the paths that differ since, also uncommitted and deleted ones. */
export function changesSince(revision: string): { base: string; paths: string[] } {
  const base = git("merge-base", "HEAD", revision).trim();
  const listed =
    git("diff", "--name-only", "--no-renames", base) +
    git("ls-files", "--others", "--exclude-standard");
  return { base, paths: listed.split("\n").filter((path) => path !== "") };
}
