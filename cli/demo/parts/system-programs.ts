// Finds the system's programs that the demo and the tests run, and names the command that installs them.
import { accessSync, constants } from "node:fs";
import { delimiter, join } from "node:path";

/** `su` and some services leave these out of root's PATH, and Debian leaves them out of a user's. */
const SYSTEM_PATH = "/usr/sbin:/sbin:/usr/bin:/bin";

const INSTALL_COMMANDS = {
  "apt-get": "apt-get install",
  dnf: "dnf install",
  yum: "yum install",
  zypper: "zypper install",
  pacman: "pacman -S",
};
type PackageManager = keyof typeof INSTALL_COMMANDS;

const IPROUTE = { default: "iproute2", dnf: "iproute", yum: "iproute" };
const UTIL_LINUX = { default: "util-linux" };
/** The package of each program whose package has another name. */
const PACKAGES: Record<string, Partial<Record<PackageManager | "default", string>>> = {
  ip: IPROUTE,
  ss: IPROUTE,
  nft: { default: "nftables" },
  flock: UTIL_LINUX,
  nsenter: UTIL_LINUX,
  unshare: UTIL_LINUX,
  setpriv: UTIL_LINUX,
  mount: { ...UTIL_LINUX, "apt-get": "mount" },
  dig: { default: "bind-utils", "apt-get": "bind9-dnsutils", pacman: "bind" },
  sysctl: { default: "procps-ng", "apt-get": "procps", zypper: "procps" },
  hostname: { pacman: "inetutils" },
  cc: { default: "gcc" },
  "dpkg-deb": { default: "dpkg" },
  rpmbuild: { default: "rpm-build", "apt-get": "rpm", pacman: "rpm-tools" },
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
  const manager = (Object.keys(INSTALL_COMMANDS) as PackageManager[]).find((name) => find(name));
  const packages = missing.map(
    (program) => PACKAGES[program]?.[manager ?? "default"] ?? PACKAGES[program]?.default ?? program,
  );
  const command = manager ? `as root: ${INSTALL_COMMANDS[manager]}` : "install these packages:";
  return `${missing.join(", ")} (${command} ${[...new Set(packages)].join(" ")})`;
}
