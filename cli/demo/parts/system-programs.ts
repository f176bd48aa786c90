// Finds the system's programs that the demo and the tests run, and names the command that installs them.
import { accessSync, constants } from "node:fs";
import { delimiter, join } from "node:path";
import { installCommand } from "#agent/io/distribution.ts";

/** `su` and some services leave these out of root's PATH, and Debian leaves them out of a user's. */
const SYSTEM_PATH = "/usr/sbin:/sbin:/usr/bin:/bin";

/** Debian's package of each program whose package has another name. */
const PACKAGES: Record<string, string> = {
  ip: "iproute2",
  ss: "iproute2",
  nft: "nftables",
  flock: "util-linux",
  nsenter: "util-linux",
  unshare: "util-linux",
  setpriv: "util-linux",
  dig: "bind9-dnsutils",
  sysctl: "procps",
  cc: "gcc",
  "dpkg-deb": "dpkg",
  rpmbuild: "rpm",
};

/** Lets child processes find every program that `pathOf` finds. */
export function addSystemPaths(): void {
  process.env["PATH"] = searchPath();
}

const searchPath = (): string => [process.env["PATH"], SYSTEM_PATH].filter(Boolean).join(delimiter);

/** The program's path, from the PATH or the system's directories. Undefined: it is not installed. */
export const pathOf = (program: string): string | undefined =>
  searchPath()
    .split(delimiter)
    .map((directory) => join(directory, program))
    .find(isExecutable);

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK);
    return true;
  } catch {
    return false;
  }
}

/** The missing programs and their remedy, as in "ip, nft (as root: dnf install iproute nftables)". Undefined: all are installed. */
export function missingPrograms(programs: readonly string[], find = pathOf): string | undefined {
  const missing = programs.filter((program) => find(program) === undefined);
  if (missing.length === 0) return undefined;
  const command = installCommand(missing.map((program) => PACKAGES[program] ?? program));
  return `${missing.join(", ")} (as root: ${command})`;
}
