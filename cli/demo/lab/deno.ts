// Runs the demo's mesh under Deno (`meshctl demo --runtime deno`). The config server and agents use
// the bundle that `bun build.ts --runtime deno` builds from the same sources. The apps, the load
// and the operator's commands still use the executable.
import { cpSync, existsSync } from "node:fs";
import { RUN_DIRECTORY } from "../parts/layout.ts";

export interface DenoMesh {
  /** Path of the Deno executable on this machine. */
  readonly runtime: string;
  /** The bundle's directory. */
  readonly bundle: string;
}

/** Paths inside every host. */
export const DENO_IN_HOST = `${RUN_DIRECTORY}/bin/deno`;
const BUNDLE_IN_HOST = `${RUN_DIRECTORY}/deno`;

const HOW_TO_GET_ONE =
  "run `IRONMESH_DENO=$(bash .ci/deno)`, `export IRONMESH_DENO` and `bun build.ts --runtime deno` in the Ironmesh checkout, then start the demo there";

/** Returns the runtime and bundle, or a message that names the missing part. */
export function findDeno(): DenoMesh | string {
  const runtime = process.env["IRONMESH_DENO"];
  const bundle = process.env["IRONMESH_DENO_BUNDLE"] ?? "dist/deno";
  if (runtime === undefined || !existsSync(runtime))
    return `A mesh under Deno needs the path of Deno in IRONMESH_DENO: ${HOW_TO_GET_ONE}.`;
  if (!existsSync(`${bundle}/cli/main.js`))
    return `A mesh under Deno needs the bundle in ${bundle}: ${HOW_TO_GET_ONE}.`;
  return { runtime, bundle };
}

export const copyBundle = ({ bundle }: DenoMesh): void =>
  cpSync(bundle, BUNDLE_IN_HOST, { recursive: true });

/**
 * Disables Deno's cache, because agents and server share no writable directory. DENO_DIR is not a
 * missing path, because root would create it.
 */
export const DENO_COMMAND: readonly string[] = [
  "env",
  "DENO_DIR=/dev/null",
  "DENO_NO_UPDATE_CHECK=1",
  DENO_IN_HOST,
  "run",
  "--allow-all",
  "--no-check",
  "--no-config",
  "--no-remote",
  "--quiet",
  `${BUNDLE_IN_HOST}/cli/main.js`,
];
