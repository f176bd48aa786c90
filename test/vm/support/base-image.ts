// The disk that every test machine begins with: a small Debian, made once and kept under the user's cache. Machines lay their own
// changes over it, so it is never written after it was made.
import { rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { runOrThrow } from "../../../cli/demo/lab/shell.ts";
import { cached } from "./cached.ts";

export interface ImageRecipe {
  readonly name: string;
  readonly suite: string;
  /** Beside PACKAGES. */
  readonly packages: readonly string[];
  /** Services of these packages; a machine starts those that it wants. */
  readonly disabled: readonly string[];
}
const PLAIN: ImageRecipe = { name: "plain", suite: "bookworm", packages: [], disabled: [] };
/** A plain Debian with what a person would have on a server: a firewall, SSH, Python (for Ansible), curl. */
const PACKAGES = [
  ...["systemd", "systemd-sysv", "dbus", "iproute2", "nftables", "procps", "curl"],
  ...["openssh-server", "python3-minimal", "python3-apt", "ca-certificates", "netcat-openbsd"],
];
/** Nothing here has a console or needs clean-up by the clock; each would make a boot slower. */
const MASKED = [
  ...["getty@tty1.service", "console-getty.service", "systemd-timesyncd.service"],
  ...["apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "e2scrub_all.timer"],
  ...["e2scrub_reap.service", "fstrim.timer", "ssh.service"],
];
const MAKE_MAX_MS = 600_000;

const made = new Map<ImageRecipe, Promise<string>>();

/** Its directory; made by mmdebstrap (about half a minute) when it is not there. */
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
  await runOrThrow(["mmdebstrap", "--quiet", "--variant=minbase", include, suite, draft], {
    timeoutMs: MAKE_MAX_MS,
  });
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
