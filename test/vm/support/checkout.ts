// Runs commands in a copy of this checkout, on a bare Debian that has only its own `npm` and `git`.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run, runOrThrow } from "#cli/demo/lab/shell.ts";
import { cached } from "./cached.ts";

export const CHECKOUT_TIMEOUT_MS = 1_500_000;
const CHECKOUT = "/home/user/some/where";

export interface BareHost {
  readonly suite: "bookworm" | "trixie";
  readonly user: "root" | "user";
  /** Programs to delete from /usr/bin. */
  readonly without?: readonly string[];
}

/** The mounts live in a namespace that ends with the script. It gets this host's npm settings and uncommitted files. */
const script = (base: string, directory: string, { user, without = [] }: BareHost): string => `
  cd ${directory}; mkdir layers root; mount -t tmpfs layers layers; mkdir layers/upper layers/work
  mount -t overlay overlay -o lowerdir=${base},upperdir=layers/upper,workdir=layers/work root
  mount -t proc proc root/proc; mount --rbind /dev root/dev; mount --rbind /sys root/sys; mount -t tmpfs -o mode=755 run root/run
  cp /etc/resolv.conf /etc/hosts root/etc/
  cat /etc/ssl/certs/ca-certificates.crt \${NODE_EXTRA_CA_CERTS:-} >root/etc/authorities.pem
  cd ${process.cwd()}; to=${directory}/root${CHECKOUT}; registry=$(npm config get registry)
  git clone -q --depth 1 --no-checkout file://$PWD $to; git -C $to reset -q
  git ls-files -z --cached --others --exclude-standard | tar c --null --ignore-failed-read -T - | tar x -C $to
  # Not chroot: a process that enters another mount namespace would leave it.
  cd ${directory}/root; pivot_root . mnt; cd ${CHECKOUT}; hash -r
  export PATH=/usr/sbin:/usr/bin; echo user:x:1000:1000::/home/user:/bin/sh >>/etc/passwd; echo user:x:1000: >>/etc/group
  chown -R ${user}: /home/user
  rm -f ${without.map((name) => `/usr/bin/${name}`).join(" ")}
  exec env -i PATH=/usr/bin:/bin HOME=/home/user TZ=Asia/Tokyo LC_ALL=C.UTF-8 NODE_EXTRA_CA_CERTS=/etc/authorities.pem \\
    npm_config_registry=$registry /usr/sbin/chroot --skip-chdir --userspec ${user} / sh -ec "exec 2>&1; $1"`;

/** Resolves to the exit code of the shell commands, and to all their output. */
export async function runInCheckout(host: BareHost, commands: string) {
  const limit = { timeoutMs: CHECKOUT_TIMEOUT_MS };
  const base = await cached(`npm-${host.suite}`, "npm,git", async (draft) => {
    const args = ["--quiet", "--variant=apt", "--include=npm,git,ca-certificates"];
    await runOrThrow(["mmdebstrap", ...args, host.suite, draft], limit);
  });
  const directory = mkdtempSync(join(tmpdir(), "im-checkout-"));
  try {
    const shell = ["sh", "-ec", script(base, directory, host), "sh", commands];
    const { code, stdout, stderr } = await run(["unshare", "--mount", ...shell], limit);
    return { code, output: stdout + stderr };
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
