// Builds the executable of an earlier commit from git into .cache/, with today's packages.
import { existsSync, mkdirSync, rmSync, symlinkSync } from "node:fs";
import { resolve } from "node:path";
import { runOrThrow } from "../../../cli/demo/lab/shell.ts";

/**
 * A commit whose agents support neither resumable streams (ADR 73) nor old processes after an
 * upgrade (ADR 80).
 */
export const BEFORE_LINKS = "ad1f87e18e8ab1e86c20aecb22f5289b6705ab5e";

/** Returns the executable's path. Throws in a shallow clone that lacks the commit. */
export async function olderExecutable(commit: string): Promise<string> {
  const executable = resolve(`.cache/older/meshctl-${commit}`);
  if (existsSync(executable)) return executable;
  const tree = `${executable}.tree`;
  rmSync(tree, { recursive: true, force: true });
  mkdirSync(tree, { recursive: true });
  symlinkSync(resolve("node_modules"), `${tree}/node_modules`);
  // Without GIT_DIR the build would embed today's commit, and so trust the snapshots that today's
  // agent compiled.
  const build = 'GIT_DIR=none "$1" build.ts --outfile "$2"';
  const hint = `echo "this clone lacks commit ${commit}: run git fetch --unshallow" >&2`;
  const unpack = `git cat-file -e ${commit} || { ${hint}; exit 1; }; git archive ${commit} | tar -x -C "$0"`;
  const script = `${unpack} && cd "$0" && ${build}`;
  await runOrThrow(["sh", "-c", script, tree, process.execPath, executable], {
    timeoutMs: 300_000,
  });
  rmSync(tree, { recursive: true });
  return executable;
}
