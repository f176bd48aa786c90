// Skips tests that this machine cannot run, and prints the reason. `.ci/test` lists these lines, and fails on any skip under CI.
import { MISSING_PRIVILEGES } from "../../../cli/demo/parts/privileges.ts";

/** The reason for tests that create namespaces or change the firewall. Undefined: this process can do that. */
export const NEEDS_PRIVILEGES = MISSING_PRIVILEGES && `needs ${MISSING_PRIVILEGES}`;
/** The reason for tests that only need uid 0 with a container's default capabilities. */
export const NEEDS_ROOT = process.getuid?.() === 0 ? undefined : "needs root";

export const needsProgram = (name: string): string | undefined =>
  Bun.which(name) === null ? `needs ${name}, which \`npm run setup\` installs as root` : undefined;

/** The condition for `skipIf`: true, and printed, if there is a reason. */
export function isSkipped(suite: string, reason: string | undefined): boolean {
  if (reason !== undefined) console.error(`SKIPPED ${suite}: ${reason}`);
  return reason !== undefined;
}
