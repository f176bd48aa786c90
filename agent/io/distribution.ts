// The paths and package names that differ between Linux distributions.
import { existsSync } from "node:fs";

/** The CA bundles of Debian, Red Hat (two paths), SUSE and Alpine. The first that exists is used. */
export const HOST_CA_BUNDLES = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/ca-bundle.pem",
  "/etc/ssl/cert.pem",
];

interface PackageManager {
  readonly program: string;
  readonly verb: string;
  /** Its names of packages, by Debian's name, where they differ. */
  readonly names: Readonly<Record<string, string>>;
}

const RED_HAT_NAMES = { mount: "util-linux", rpm: "rpm-build", iproute2: "iproute" };
const PACKAGE_MANAGERS: readonly PackageManager[] = [
  { program: "apt-get", verb: "install", names: {} },
  { program: "dnf", verb: "install", names: RED_HAT_NAMES },
  { program: "yum", verb: "install", names: RED_HAT_NAMES },
  { program: "zypper", verb: "install", names: { mount: "util-linux", rpm: "rpm-build" } },
  { program: "pacman", verb: "-S", names: { mount: "util-linux", rpm: "rpm-tools" } },
];

/**
 * The command that installs packages on this host, for messages. `packages` has Debian's names.
 * Without a known package manager, the result is an instruction in words.
 */
export function installCommand(
  packages: readonly string[],
  exists: (path: string) => boolean = existsSync,
): string {
  const found = PACKAGE_MANAGERS.find(({ program }) => exists(`/usr/bin/${program}`));
  const names = [...new Set(packages.map((name) => found?.names[name] ?? name))].join(" ");
  return found === undefined
    ? `use your package manager to install ${names}`
    : `${found.program} ${found.verb} ${names}`;
}
