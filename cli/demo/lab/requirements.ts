// Checks the demo's prerequisites on this machine.

import { accessSync, constants, lstatSync } from "node:fs";
import { delimiter, join } from "node:path";
import { installCommand } from "../../../agent/io/distribution.ts";
import { RUN_DIRECTORY } from "../parts/layout.ts";
import { MISSING_PRIVILEGES } from "../parts/privileges.ts";
import { run } from "./shell.ts";

const TOOLS: readonly { readonly name: string; readonly from: string }[] = [
  { name: "ip", from: "iproute2" },
  { name: "iptables", from: "iptables" },
  { name: "nft", from: "nftables" },
  { name: "nsenter", from: "util-linux" },
  { name: "unshare", from: "util-linux" },
  { name: "setpriv", from: "util-linux" },
  { name: "mount", from: "mount" },
];

/** One sentence with a remedy for each missing prerequisite. Empty if the demo can run. */
export async function missingRequirements(): Promise<string[]> {
  if (process.platform !== "linux")
    return ["The demo needs Linux: it makes its hosts from network namespaces."];
  if (MISSING_PRIVILEGES !== undefined) return [`Network namespaces need ${MISSING_PRIVILEGES}.`];
  const lacking = TOOLS.filter(({ name }) => pathOf(name) === undefined);
  if (lacking.length > 0) {
    const install = installCommand(lacking.map(({ from }) => from));
    return [`The demo needs ${lacking.map(({ name }) => name).join(", ")}: ${install}.`];
  }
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
  if (pathOf("setpriv") === undefined)
    missing.push(`The demo needs setpriv: ${installCommand(["util-linux"])}.`);
  // Without a network namespace the demo could write to the machine's own Consul.
  if (needsConsul)
    missing.push(
      `--registry consul needs ${MISSING_PRIVILEGES}: omit it, or run the demo as root outside a container.`,
    );
  return missing;
}

/** `su` and some services leave the system directories out of root's PATH. */
export function addSystemPaths(): void {
  process.env["PATH"] = `${process.env["PATH"] ?? ""}:/usr/sbin:/sbin:/usr/bin:/bin`;
}

export function pathOf(tool: string): string | undefined {
  return (process.env["PATH"] ?? "")
    .split(delimiter)
    .map((directory) => join(directory, tool))
    .find((path) => {
      try {
        accessSync(path, constants.X_OK);
        return true;
      } catch {
        return false;
      }
    });
}
