// The executables that the benchmark compares.
import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { buildExecutable } from "#test/support/releases/git-builds.ts";

/** The command for `source`: an executable, a script such as cli/main.ts, or a git revision. A revision is built once, into .cache/. */
export function commandOf(source: string): readonly string[] {
  if (source.endsWith(".ts")) return [process.execPath, resolve(source)];
  return [executableOf(source)];
}

/** The path of an executable, or of the cached build of a git revision. */
export const executableOf = (source: string): string =>
  existsSync(source) ? resolve(source) : buildExecutable(source);

export function buildNow(): string {
  execFileSync(process.execPath, ["build.ts"], { stdio: ["ignore", 2, 2] });
  return "dist/meshctl";
}
