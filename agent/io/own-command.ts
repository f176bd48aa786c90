// How this program starts itself again. It runs from the sources, or from one file: an executable
// that Bun or Deno compiled, or the script for Deno (docs/design/runtimes.md).

/** The URL below which the script for Deno serves its modules. No such directory exists. */
export const SCRIPT_ROOT = "file:///$ironmesh/";

export type ProgramForm = "sources" | "script" | "executable";

/** `url` is a module's. Only a build turns .ts into .js, wherever the runtime mounts the result. */
export function programForm(url = import.meta.url): ProgramForm {
  if (url.endsWith(".ts")) return "sources";
  return url.startsWith(SCRIPT_ROOT) ? "script" : "executable";
}

/**
 * The file that this process was started from. Valid on the main thread. After an upgrade the path
 * leads to the new file, which is intended.
 */
export const OWN_FILE = programForm() === "executable" ? process.execPath : (process.argv[1] ?? "");

/** The program and the arguments that precede those of meshctl. */
export function ownCommand(): readonly string[] {
  if (programForm() !== "sources") return [OWN_FILE];
  const flags = process.versions.bun === undefined ? ["run", "--allow-all", "--no-remote"] : [];
  return [process.execPath, ...flags, OWN_FILE];
}
