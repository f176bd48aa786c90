// Tests building a checkout on a bare Debian 12 with only its own `npm` (Node 18.20) and `git`.
// This also proves that the build is reproducible. Path, user, umask, time zone and locale differ
// from a build on this host, but the bytes are the same.
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runOrThrow } from "../../cli/demo/lab/shell.ts";
import { digest } from "../../systemd/packages/packages.ts";
import { cached } from "./support/cached.ts";
import { canBoot } from "./support/machine.ts";

const how = { timeoutMs: 1_500_000 };
setDefaultTimeout(how.timeoutMs);
const isHere = canBoot("a checkout on Debian 12", ["git", "unshare"]);
const directory = mkdtempSync(join(tmpdir(), "im-checkout-"));
afterAll(() => rmSync(directory, { recursive: true, force: true }));

const INSIDE = `umask 077; cd /home/user/some/where; node --version
  npm ci --loglevel=error; npm run --silent build; dist/meshctl version`;

/**
 * The mounts live in a namespace that ends with the script. The chroot gets this host's npm
 * registry settings and its uncommitted files.
 */
const outside = (base: string): string => `
  cd ${directory}; mkdir layers root; mount -t tmpfs layers layers; mkdir layers/upper layers/work
  mount -t overlay overlay -o lowerdir=${base},upperdir=layers/upper,workdir=layers/work root
  mount -t proc proc root/proc; mount --rbind /dev root/dev
  cp /etc/resolv.conf /etc/hosts root/etc/
  cat /etc/ssl/certs/ca-certificates.crt \${NODE_EXTRA_CA_CERTS:-} >root/etc/authorities.pem
  cd ${process.cwd()}; to=${directory}/root/home/user/some/where
  git clone -q --depth 1 --no-checkout file://$PWD $to
  git ls-files -z --cached --others --exclude-standard | tar c --null --ignore-failed-read -T - | tar x -C $to
  chown -R 1000:1000 ${directory}/root/home/user
  env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/home/user TZ=Asia/Tokyo LC_ALL=C.UTF-8 NODE_EXTRA_CA_CERTS=/etc/authorities.pem \\
    npm_config_registry=$(npm config get registry) chroot --userspec 1000:1000 ${directory}/root sh -ec "$1"
  cp $to/dist/meshctl ${directory}/meshctl`;

test.skipIf(!isHere)("Debian 12's npm and git build the same executable", async () => {
  const base = await cached("npm-bookworm", "npm,git", async (draft) => {
    const args = ["--quiet", "--variant=apt", "--include=npm,git,ca-certificates"];
    await runOrThrow(["mmdebstrap", ...args, "bookworm", draft], how);
  });
  const output = await runOrThrow(
    ["unshare", "--mount", "sh", "-ec", outside(base), "sh", INSIDE],
    how,
  );
  expect(output).toStartWith("v18.20.");
  expect(output).toMatch(/^meshctl \d/m);
  const here = join(directory, "here", "meshctl");
  await runOrThrow([process.execPath, "build.ts", "--outfile", here], how);
  expect(digest("sha256", join(directory, "meshctl"))).toBe(digest("sha256", here));
});
