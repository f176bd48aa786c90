// Builds the base image of the test machines: a small Debian, built once and stored in the user's
// cache. Machines use it through an overlay, so it is never written afterwards.

import { rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { cached } from "./cached.ts";
import { findMirror } from "./debian-mirror.ts";

export interface ImageRecipe {
  readonly name: string;
  readonly suite: string;
  /** Packages in addition to PACKAGES. */
  readonly packages: readonly string[];
  /**
   * Services of these packages that are disabled in the image. Each machine starts those that it
   * needs.
   */
  readonly disabled: readonly string[];
}
const PLAIN: ImageRecipe = { name: "plain", suite: "bookworm", packages: [], disabled: [] };
/** A plain Debian with the usual server tools: a firewall, SSH, Python (for Ansible) and curl. */
const PACKAGES = [
  ...["systemd", "systemd-sysv", "dbus", "iproute2", "nftables", "procps", "curl"],
  ...["openssh-server", "python3-minimal", "python3-apt", "ca-certificates", "netcat-openbsd"],
];
/** Consoles and periodic jobs, which the tests do not need and which would slow each boot. */
const MASKED = [
  ...["getty@tty1.service", "console-getty.service", "systemd-timesyncd.service"],
  ...["apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "e2scrub_all.timer"],
  ...["e2scrub_reap.service", "fstrim.timer", "ssh.service"],
];
const MAKE_MAX_MS = 600_000;

const made = new Map<ImageRecipe, Promise<string>>();

/**
 * Returns the image's directory. Builds it with mmdebstrap (about half a minute) if it is not
 * cached.
 */
export function baseImage(recipe = PLAIN): Promise<string> {
  const known = made.get(recipe) ?? makeBaseImage(recipe);
  made.set(recipe, known);
  return known;
}

function makeBaseImage({ name, suite, packages, disabled }: ImageRecipe): Promise<string> {
  const all = [...PACKAGES, ...packages];
  const recipe = JSON.stringify([suite, all, MASKED, disabled]);
  return cached(`${name}-${suite}`, recipe, (draft) => install(draft, suite, all, disabled));
}

async function install(
  draft: string,
  suite: string,
  packages: readonly string[],
  disabled: readonly string[],
): Promise<void> {
  const include = `--include=${packages.join(",")}`;
  const mirror = suite === "bullseye" ? [`${findMirror(suite)}`] : [];
  await runOrThrow(
    ["mmdebstrap", "--quiet", "--variant=minbase", include, suite, draft, ...mirror],
    {
      timeoutMs: MAKE_MAX_MS,
    },
  );
  if (disabled.length > 0) await runOrThrow(["chroot", draft, "systemctl", "disable", ...disabled]);
  for (const unit of MASKED) symlinkSync("/dev/null", join(draft, "etc/systemd/system", unit));
  rmSync(join(draft, "etc/systemd/system/default.target"), { force: true });
  symlinkSync(
    "/lib/systemd/system/multi-user.target",
    join(draft, "etc/systemd/system/default.target"),
  );
  writeFileSync(join(draft, "etc/machine-id"), ""); // each machine gets its own
  await runOrThrow([
    "sh",
    "-c",
    `rm -f "$1"/etc/ssh/ssh_host_* "$1"/etc/hostname "$1"/var/cache/apt/archives/*.deb`,
    "sh",
    draft,
  ]);
}
