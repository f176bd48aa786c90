// Checks the demo's prerequisites on this machine.

import { lstatSync } from "node:fs";
import { RUN_DIRECTORY } from "#cli/demo/parts/layout.ts";
import { MISSING_FOR_NAMESPACES } from "#cli/demo/parts/privileges.ts";
import { run } from "./shell.ts";

/** One sentence with a remedy for each missing prerequisite. Empty if the demo can run. */
export async function missingRequirements(): Promise<string[]> {
  if (process.platform !== "linux")
    return ["The demo needs Linux: it makes its hosts from network namespaces."];
  if (MISSING_FOR_NAMESPACES !== undefined)
    return [`Network namespaces need ${MISSING_FOR_NAMESPACES}.`];
  const probe = await run(["unshare", "--net", "--mount", "--uts", "true"]);
  if (probe.code === 0) return [];
  return [
    `The demo needs network, mount and UTS namespaces, but cannot create them (${probe.stderr.trim()}): in a container, start it privileged (docker run --privileged).`,
  ];
}

/** One sentence for each obstacle to the rootless mode. */
export function missingRootlessRequirements(needsConsul: boolean): string[] {
  if (process.platform !== "linux") return ["The demo needs Linux."];
  const owner = lstatSync(RUN_DIRECTORY, { throwIfNoEntry: false })?.uid;
  const missing: string[] = [];
  if (owner !== undefined && owner !== process.getuid?.())
    missing.push(`${RUN_DIRECTORY} belongs to another user: set TMPDIR to another directory.`);
  // Without a network namespace the demo could write to the machine's own Consul.
  if (needsConsul)
    missing.push(
      `--registry consul needs ${MISSING_FOR_NAMESPACES}. Omit the option to run the demo in rootless mode.`,
    );
  return missing;
}
