// Runs the demo's mesh under Deno, on all hosts (`--runtime deno`) or on three of them (`--runtime
// mixed`). They use the script that `bun build.ts --runtime deno` builds. The apps, the load and the
// operator's commands still use the executable.
import { existsSync } from "node:fs";
import { copyAtomicSync } from "#agent/io/atomic-file.ts";
import { HOSTS, RUN_DIRECTORY } from "#cli/demo/parts/layout.ts";

export interface DenoMesh {
  /** Path of the Deno executable on this machine. */
  readonly runtime: string;
  /** The names of the hosts that use it. */
  readonly hosts: readonly string[];
}

/** The check injects most of its faults on `web`. */
const MIXED_HOSTS = ["web", "north", "east"];
const SCRIPT = "dist/meshctl-deno";
/** Paths inside every host. */
export const DENO_IN_HOST = `${RUN_DIRECTORY}/bin/deno`;
export const SCRIPT_IN_HOST = `${RUN_DIRECTORY}/bin/meshctl-deno`;

/** Returns a message if Deno or the script is missing. */
export function findDeno(mode: "deno" | "mixed"): DenoMesh | string {
  const runtime = process.env["IRONMESH_DENO"];
  if (runtime === undefined || !existsSync(runtime) || !existsSync(SCRIPT))
    return `A mesh under Deno needs IRONMESH_DENO and ${SCRIPT}: run \`export IRONMESH_DENO=$(bash test/peers/deno)\` and \`npm run build -- --runtime deno\` in the Ironmesh checkout, then start the demo there.`;
  return { runtime, hosts: mode === "deno" ? HOSTS.map(({ name }) => name) : MIXED_HOSTS };
}

export const installScript = (): void => copyAtomicSync(SCRIPT, SCRIPT_IN_HOST, 0o755);

export const denoCommand = (): readonly string[] => [
  "env",
  `PATH=${RUN_DIRECTORY}/bin:${process.env["PATH"]}`,
  SCRIPT_IN_HOST,
];
