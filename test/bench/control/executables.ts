// The executables that the benchmark compares.
import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, rmSync, symlinkSync } from "node:fs";
import { resolve } from "node:path";

/** The command for `source`: an executable, a script such as cli/main.ts, or a git revision. A revision is built once, into .cache/. */
export function commandOf(source: string): readonly string[] {
  if (source.endsWith(".ts")) return [process.execPath, resolve(source)];
  return [executableOf(source)];
}

/** The path of an executable, or of the cached build of a git revision. */
export const executableOf = (source: string): string =>
  existsSync(source) ? resolve(source) : buildRevision(source);

export function buildNow(): string {
  execFileSync(process.execPath, ["build.ts"], { stdio: ["ignore", 2, 2] });
  return "dist/meshctl";
}

/** Builds a revision with the packages that are installed now. */
function buildRevision(revision: string): string {
  const commit = commitOf(revision);
  const outfile = resolve(`.cache/meshctl-${commit}`);
  if (existsSync(outfile)) return outfile;
  const cwd = `${outfile}.source`;
  rmSync(cwd, { recursive: true, force: true });
  mkdirSync(".cache", { recursive: true });
  try {
    execFileSync("git", ["clone", "--quiet", "--shared", "--no-checkout", ".", cwd]);
    execFileSync("git", ["checkout", "--quiet", "--detach", commit], { cwd });
    symlinkSync(resolve("node_modules"), `${cwd}/node_modules`);
    const words = ["build.ts", "--outfile", outfile];
    execFileSync(process.execPath, words, { cwd, stdio: ["ignore", 2, 2] });
  } finally {
    rmSync(cwd, { recursive: true, force: true });
  }
  return outfile;
}

function commitOf(revision: string): string {
  const found = Bun.spawnSync(["git", "rev-parse", "--verify", "--quiet", `${revision}^{commit}`]);
  if (found.success) return found.stdout.toString().trim();
  throw new Error(
    `${revision} is neither a file nor a revision of this clone: name an executable, or run \`git fetch --unshallow\``,
  );
}
