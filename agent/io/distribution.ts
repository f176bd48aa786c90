// The paths and package names that differ between Linux distributions.
import { existsSync } from "node:fs";

/**
 * SSL_CERT_FILE, as in OpenSSL, and then the CA bundles of Debian, Red Hat (two paths), SUSE and
 * Alpine. The first that exists is used.
 */
export const hostCaBundles = (): readonly string[] => [
  ...[process.env["SSL_CERT_FILE"] ?? ""].filter((path) => path !== ""),
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/ca-bundle.pem",
  "/etc/ssl/cert.pem",
];

const INSTALL_COMMANDS = {
  "apt-get": "apt-get install",
  dnf: "dnf install",
  yum: "yum install",
  zypper: "zypper install",
  pacman: "pacman -S",
};
type PackageManager = keyof typeof INSTALL_COMMANDS;

/** By Debian's name of a package, its other names. `other` applies to each manager that is not listed, except apt-get. */
const PACKAGE_NAMES: Record<string, Partial<Record<PackageManager | "other", string>>> = {
  "bind9-dnsutils": { other: "bind-utils", pacman: "bind" },
  hostname: { pacman: "inetutils" },
  iproute2: { dnf: "iproute", yum: "iproute" },
  mount: { other: "util-linux" },
  procps: { other: "procps-ng", zypper: "procps" },
  rpm: { other: "rpm-build", pacman: "rpm-tools" },
};

/**
 * The command that installs packages on this host, for messages. `packages` has Debian's names.
 * Without a known package manager, the result is an instruction in words.
 */
export function installCommand(
  packages: readonly string[],
  exists: (path: string) => boolean = existsSync,
): string {
  const manager = (Object.keys(INSTALL_COMMANDS) as PackageManager[]).find((name) =>
    exists(`/usr/bin/${name}`),
  );
  const names =
    manager === undefined || manager === "apt-get"
      ? packages
      : packages.map(
          (name) => PACKAGE_NAMES[name]?.[manager] ?? PACKAGE_NAMES[name]?.other ?? name,
        );
  const command = manager ? INSTALL_COMMANDS[manager] : "use your package manager to install";
  return `${command} ${[...new Set(names)].join(" ")}`;
}
