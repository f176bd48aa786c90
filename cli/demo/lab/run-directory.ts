// Manages RUN_DIRECTORY, which holds a running demo's scripts, example resources, logs, host state
// and owner pid. A second demo does not start while one is running, and removes the files of a dead
// one.

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { APP_SOURCES } from "#cli/demo/apps/app-sources.ts";
import { type ExampleName, YAML_SOURCES } from "#cli/demo/apps/yaml-sources.ts";
import { RUN_DIRECTORY } from "#cli/demo/parts/layout.ts";
import { IS_ROOTLESS } from "#cli/demo/parts/privileges.ts";

export type { ExampleName } from "#cli/demo/apps/yaml-sources.ts";

const OWNER_FILE = `${RUN_DIRECTORY}/demo.json`;
/** Example resources for users to open and apply. */
export const EXAMPLES = `${RUN_DIRECTORY}/examples`;
export const APPS = `${RUN_DIRECTORY}/apps`;
export const LOGS = `${RUN_DIRECTORY}/logs`;
export const examplePath = (name: ExampleName): string => `${EXAMPLES}/${name}`;
export const logPath = (name: string): string => `${LOGS}/${name}.log`;

interface Owner {
  readonly pid: number;
  /** Start time in clock ticks since boot, because a pid alone may have been reused. */
  readonly startedAt: string;
}

/** The pid of the demo that is running on this machine, if any. */
export function runningDemo(): number | undefined {
  try {
    const owner = JSON.parse(readFileSync(OWNER_FILE, "utf8")) as Owner;
    return startedAt(owner.pid) === owner.startedAt ? owner.pid : undefined;
  } catch {
    return undefined; // no demo, or one that died before it wrote the file
  }
}

export function writeRunDirectory(): void {
  // Other users can write to the parent directory. This call fails if one of them created the path first.
  if (IS_ROOTLESS) mkdirSync(RUN_DIRECTORY, { mode: 0o700 });
  for (const path of [RUN_DIRECTORY, EXAMPLES, APPS, LOGS])
    mkdirSync(path, { recursive: true, mode: 0o755 });
  const owner: Owner = { pid: process.pid, startedAt: startedAt(process.pid) };
  writeFileSync(OWNER_FILE, JSON.stringify(owner));
  for (const [file, text] of Object.entries(APP_SOURCES)) writeFileSync(`${APPS}/${file}`, text);
  for (const [file, text] of Object.entries(YAML_SOURCES))
    writeFileSync(`${EXAMPLES}/${file}`, text);
}

/**
 * Field 22 of /proc/PID/stat. The name before it may contain spaces, and ends at the last
 * parenthesis.
 */
function startedAt(pid: number): string {
  const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
  return stat.slice(stat.lastIndexOf(")") + 2).split(" ")[19] ?? "";
}
