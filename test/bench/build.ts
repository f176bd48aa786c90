// Builds the bundle for the case `deno`.
import { existsSync } from "node:fs";

/** The build also fails if only Deno's base binary is unavailable, which the bundle does not need. */
export function buildForDeno(): void {
  const { stderr } = Bun.spawnSync([process.execPath, "build.ts", "--runtime", "deno"]);
  if (!existsSync("dist/deno/cli/main.js")) throw new Error(`no bundle for Deno: ${stderr}`);
}
