// The script for Deno, for tests that run it as other users.
import { chmodSync, copyFileSync, existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

export const DENO_SCRIPT = "dist/meshctl-deno";

/** Deno's path. Throws if Deno or the script is missing. */
export function requireDeno(): string {
  const deno = process.env["IRONMESH_DENO"];
  if (deno !== undefined && existsSync(DENO_SCRIPT)) return deno;
  throw new Error(
    "run `export IRONMESH_DENO=$(bash test/peers/deno)` and `bun build.ts --runtime deno`",
  );
}

/** Copies Deno and the script into `directory`. Returns the copy's path, which needs no PATH. */
export function copyDenoScript(directory: string): string {
  const [deno, script] = [join(directory, "deno"), join(directory, "meshctl-deno")];
  copyFileSync(requireDeno(), deno);
  writeFileSync(script, readFileSync(DENO_SCRIPT, "utf8").replace("-v deno", `-v ${deno}`));
  for (const path of [directory, deno, script]) chmodSync(path, 0o755);
  return script;
}
