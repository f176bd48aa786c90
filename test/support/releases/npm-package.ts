// Runs git and npm as a user would, on a copy of this checkout's files.
import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, existsSync } from "node:fs";
import { join } from "node:path";

/** Without the variables of `npm test`, which would configure the npm under test. */
const USER_ENV = Object.fromEntries(
  Object.entries(process.env).filter(([name]) => !name.startsWith("npm_")),
);

export const npm = (cwd: string, ...args: readonly string[]) =>
  spawnSync("npm", [...args, "--prefer-offline"], { cwd, env: USER_ENV, encoding: "utf8" });

/** Returns the standard output. */
export function npmOrThrow(cwd: string, ...args: readonly string[]): string {
  const { status, stdout, stderr } = npm(cwd, ...args);
  if (status !== 0) throw new Error(`npm ${args.join(" ")} failed:\n${stderr}`);
  return stdout.trim();
}

export const git = (cwd: string, ...args: readonly string[]): string =>
  execFileSync("git", args, { cwd, encoding: "utf8" }).trim();

/** Makes `directory` a repository with the uncommitted changes too, and returns its commit. */
export function commitCopy(directory: string): string {
  const paths = git(".", "ls-files", "--cached", "--others", "--exclude-standard").split("\n");
  for (const path of paths.filter(existsSync)) cpSync(path, join(directory, path));
  git(directory, "init", "--quiet");
  git(directory, "add", "--all");
  git(
    directory,
    "-c",
    "user.name=Test",
    "-c",
    "user.email=test@example.com",
    "commit",
    "-qm",
    "Test",
  );
  return git(directory, "rev-parse", "HEAD");
}
