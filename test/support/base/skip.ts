// Skips tests that this machine cannot run, and prints the reason with its remedy. test/runner/ lists the skips, and `.ci/run` fails on any.
// Each reason is undefined where the tests can run.
import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { MISSING_PRIVILEGES } from "#cli/demo/parts/privileges.ts";
import { missingPrograms } from "#cli/demo/parts/system-programs.ts";

/** `.ci/setup` installs these. */
const NAMESPACE_PROGRAMS =
  "ip iptables nft ipset setpriv nsenter unshare mount tcpdump curl dig sysctl hostname".split(" ");

export function needsProgram(...names: readonly string[]): string | undefined {
  const missing = missingPrograms(names);
  return missing && `needs ${missing}`;
}

function needsNamespaces(): string | undefined {
  if (MISSING_PRIVILEGES !== undefined)
    return `needs ${MISSING_PRIVILEGES} (sudo, or docker run --privileged)`;
  const isAllowed = () => spawnSync("unshare", ["--net", "--mount", "--uts", "true"]).status === 0;
  return (
    needsProgram(...NAMESPACE_PROGRAMS) ??
    (isAllowed() ? undefined : "needs namespaces, which the kernel refuses here")
  );
}

/** The reason for tests that create namespaces or change the firewall: privileges, programs or the kernel. */
export const NEEDS_PRIVILEGES = needsNamespaces();
/** The reason for tests that only need uid 0 with a container's default capabilities. */
export const NEEDS_ROOT =
  process.getuid?.() === 0 ? undefined : "needs root (sudo, or docker run --privileged)";
export const NEEDS_EXECUTABLE = existsSync("dist/meshctl")
  ? undefined
  : "needs dist/meshctl (npm run build)";

/** The condition for `skipIf`: true, and printed, if there is a reason. */
export function isSkipped(suite: string, reason: string | undefined): boolean {
  if (reason !== undefined) console.error(`SKIPPED ${suite}: ${reason}`);
  return reason !== undefined;
}
