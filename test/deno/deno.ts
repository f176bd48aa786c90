// The path of Deno, and the environment for Deno child processes.
import { join } from "node:path";

/** Undefined outside the full tier, which fetches it (IRONMESH_DENO=$(bash test/peers/deno)). */
export const deno = process.env["IRONMESH_DENO"];
if (deno === undefined)
  console.error(
    "no tests under Deno: IRONMESH_DENO=$(bash test/peers/deno) names one, as the full tier does",
  );

/** Deno caches compiled code under `directory`. */
export const denoEnvironment = (directory: string): NodeJS.ProcessEnv => ({
  ...process.env,
  DENO_DIR: join(directory, "deno"),
  DENO_NO_UPDATE_CHECK: "1",
  NO_COLOR: "1",
});
