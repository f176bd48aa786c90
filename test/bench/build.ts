// Builds the executables for `npm run bench`. It runs once the benchmark lock is held.
import { existsSync } from "node:fs";

const build = (...words: readonly string[]): boolean =>
  Bun.spawnSync([process.execPath, "build.ts", ...words], { stdout: "inherit", stderr: "inherit" })
    .success;

/**
 * Builds for Bun and Deno. If Deno's base binary is unavailable, no Deno executable is built and
 * its bundle is measured instead.
 */
export function buildBoth(): void {
  if (!build()) throw new Error("build failed: see the messages above");
  if (!build("--runtime", "deno") && !existsSync("dist/deno/cli/main.js"))
    throw new Error("no bundle for Deno: see the messages above");
}
