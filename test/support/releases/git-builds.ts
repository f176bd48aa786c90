// Builds a revision of this repository, once, into .cache/. The revision's own build.ts and its own
// locked packages make the result, so it is the program that users of that revision run.
import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { resolve } from "node:path";

/** The full hash, or undefined if this is no clone or a shallow one without the revision. */
export function findCommit(revision: string): string | undefined {
  const found = spawnSync("git", ["rev-parse", "--verify", "--quiet", `${revision}^{commit}`]);
  return found.status === 0 ? found.stdout.toString().trim() : undefined;
}

/** Returns the path of the revision's `meshctl`. */
export const buildExecutable = (revision: string): string => build(revision, "meshctl", []);

/** Returns the directory of the revision's .deb and .rpm for this machine. */
export const buildPackages = (revision: string): string =>
  build(revision, "packages", ["--packages", `--target=linux-${process.arch}`]);

function build(revision: string, name: string, args: readonly string[]): string {
  const commit = findCommit(revision);
  if (commit === undefined)
    throw new Error(`${revision} is no revision of this clone: run \`git fetch --unshallow\``);
  const result = resolve(`.cache/${name}-${commit}`);
  if (existsSync(result)) return result;
  mkdirSync(".cache", { recursive: true });
  const cwd = mkdtempSync(`${result}.source-`);
  const run = (program: string, ...words: readonly string[]) =>
    execFileSync(program, words, { cwd, stdio: ["ignore", 2, 2] });
  try {
    run("git", "clone", "--quiet", "--shared", "--no-checkout", resolve("."), ".");
    run("git", "checkout", "--quiet", "--detach", commit);
    // npm then downloads only the locked packages that differ from ours.
    run("cp", "-a", "--reflink=auto", `${resolve("node_modules")}/`, "node_modules");
    run("npm", "install", "--no-save", "--no-audit", "--no-fund", "--loglevel=error");
    run(`${cwd}/node_modules/.bin/bun`, "build.ts", ...args, `--outfile=${cwd}/dist/${name}`);
    // Another test may have built it meanwhile.
    if (!existsSync(result)) renameSync(`${cwd}/dist/${name}`, result);
  } finally {
    rmSync(cwd, { recursive: true, force: true });
  }
  return result;
}
