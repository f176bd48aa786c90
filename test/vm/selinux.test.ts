// Tests the .deb under Debian's enforcing SELinux policy, on a machine that qemu emulates.
// selinux.sh has the steps.
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { cached } from "./support/cached.ts";
import { canBoot } from "./support/machine.ts";
import { NO_DISK_TIMEOUT } from "./support/qemu.ts";
import { testPackages } from "./support/test-packages.ts";

const TIMEOUT_MS = 3_000_000;
setDefaultTimeout(TIMEOUT_MS);
const isHere =
  process.arch === "x64" && canBoot("SELinux", ["qemu-system-x86_64", "mke2fs", "rpmbuild"]);
const directory = mkdtempSync(join(tmpdir(), "im-selinux-"));
afterAll(() => rmSync(directory, { recursive: true, force: true }));
const shell = (script: string) => runOrThrow(["sh", "-ec", script], { timeoutMs: TIMEOUT_MS });

const PACKAGES =
  "linux-image-cloud-amd64,tiny-initramfs,systemd-sysv,udev,dbus,selinux-policy-default,policycoreutils,iproute2,iptables,ipset,nftables,curl,nginx-light,netbase,procps";
/** The machine disables the policy's other modules, which shortens each rebuild of the policy. */
const MODULES =
  "base|apache|apt|clock|getty|hostname|iptables|mta|netutils|staff|unconfined|unprivuser|xdg|xserver";
const UNIT = `[Unit]
Wants=basic.target dbus.service
After=basic.target dbus.service
[Service]
SELinuxContext=unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023
ExecStart=/bin/bash /usr/local/bin/selinux.sh
`;
const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: reviews }
spec:
  hosts: [a]
  serviceAccount: reviews
  process: { user: reviews }
  services: [{ name: reviews, ports: [{ port: 8080, protocol: HTTP }, { port: 7000, protocol: UDP }] }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: productpage }
spec: { hosts: [a], serviceAccount: productpage, process: { user: productpage } }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: stranger }
spec: { hosts: [a], serviceAccount: stranger, process: { user: stranger }, workloadApi: JWT }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: container }
spec: { hosts: [a], serviceAccount: stranger, process: { container: jobs } }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: sliced }
spec: { hosts: [a], serviceAccount: stranger, process: { slice: app.slice } }
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default }
spec: { mtls: { mode: STRICT } }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: productpage-only }
spec: { rules: [{ from: [{ source: { principals: [mesh.local/ns/default/sa/productpage] } }] }] }
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:
    - { name: file, envoyFileAccessLog: { path: access.log, logFormat: { text: "logged %RESPONSE_CODE%" } } }
    - { name: syslog, syslog: {} }
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: logs }
spec: { accessLogging: [{ providers: [{ name: file }, { name: syslog }] }] }
`;

/** Debian 12 with its whole policy. The kernel needs no initramfs, and a chroot cannot build one. */
const debian = (): Promise<string> =>
  cached("selinux-bookworm", PACKAGES, async (draft) => {
    await shell(`mmdebstrap --quiet --variant=essential --include=${PACKAGES} \\
      --essential-hook='chroot "$1" dpkg-divert --no-rename --add /etc/kernel/postinst.d/tiny-initramfs' \\
      bookworm ${draft}`);
  });

/**
 * Returns the output of each step of selinux.sh. The machine's clock counts instructions, so a busy
 * host causes no time-outs in it.
 */
async function boot(): Promise<Record<string, string>> {
  const root = join(directory, "root");
  await shell(`cp -a ${await debian()} ${root}
    cp test/vm/selinux.sh ${root}/usr/local/bin; cp dist/meshctl ${root}/srv`);
  for (const version of ["1.0", "1.1"]) testPackages(join(root, "srv"), version, "dist/meshctl");
  writeFileSync(join(root, "srv/resources.yaml"), RESOURCES);
  writeFileSync(join(root, "etc/systemd/system/test.service"), UNIT);
  await shell(`cd ${directory}; rm root/srv/*/*.rpm
    (cd root/var/lib/selinux/default/active/modules; for name in $(ls 100 | grep -Evx '${MODULES}'); do : >disabled/$name; done)
    sed -i 's/^SELINUX=.*/SELINUX=enforcing/' root/etc/selinux/config
    echo bzip-blocksize=0 >>root/etc/selinux/semanage.conf
    chroot root semodule --noreload --build
    unshare --mount-proc=root/proc chroot root setfiles -F /etc/selinux/default/contexts/files/file_contexts /
    mke2fs -q -t ext4 -d root disk 2G
    qemu-system-x86_64 -icount shift=0,sleep=off -rtc clock=vm -cpu Nehalem -m 2000 -display none -no-reboot -nic none \\
      -serial file:console -serial file:steps -kernel root/vmlinuz \\
      -drive file=disk,format=raw,if=none,id=disk,cache=unsafe -device nvme,drive=disk,serial=1 \\
      -append 'root=/dev/nvme0n1 rootwait rw security=selinux audit=1 systemd.unit=test.service console=ttyS0 quiet panic=-1 mitigations=off ${NO_DISK_TIMEOUT}'`);
  const text = readFileSync(join(directory, "steps"), "utf8").replaceAll("\r", "");
  if (!text.includes("== end"))
    console.error(readFileSync(join(directory, "console"), "utf8"), text);
  return Object.fromEntries(text.split("== ").map((part) => [part.split("\n")[0], part]));
}

const BY_MTLS = /hello .*URI=spiffe:\/\/mesh.local\/ns\/default\/sa\/productpage.* 200\n/;
const DOMAINS =
  "meshctl ironmesh_agent_t\nmeshctl ironmesh_server_t\nnft ironmesh_agent_t\nnginx httpd_t\n";

test.skipIf(!isHere)(
  "under an enforcing SELinux, the package confines agent and server, which serve without a denial",
  async () => {
    const steps = await boot();
    expect(steps["before"]).toMatch(/\nEnforcing\n.*hello {2}200\n/s);
    expect(steps["bare"]).toContain("under SELinux, install the .rpm or the .deb");
    expect(steps["installed"]).toEndWith(DOMAINS);
    expect(steps["traffic"]).toMatch(BY_MTLS);
    expect(steps["traffic"]).toContain(" 403\ndatagram\n");
    expect(steps["traffic"]).toContain("logged 403");
    expect(steps["traffic"]).toMatch(/ironmesh-containers@.* running/);
    expect(steps["traffic"]).toContain("JWT-SVID for spiffe://mesh.local/ns/default/sa/stranger");
    expect(steps["checked"]).toMatch(/ok +SELinux is enforcing/);
    expect(steps["mislabeled"]).toMatch(/ERROR .*ca-sha256 has a wrong SELinux label/);
    expect(steps["mislabeled"]).toContain(":ironmesh_server_var_lib_t:");
    expect(steps["upgraded"]).toContain("/builds/1.1-");
    expect(steps["upgraded"]).toMatch(BY_MTLS);
    expect(steps["upgraded"]).toEndWith(DOMAINS);
    expect(steps["restarted"]).toMatch(BY_MTLS);
    expect(steps["restarted"]).toEndWith("\nactive\nactive\n");
    expect(steps["removed"]).toEndWith("\n0\nsystem_u:object_r:var_lib_t:s0\nhello  200\n");
    // The step `confined` causes the only denial, which also proves that the log records denials.
    expect(steps["confined"]).toContain("exit 1");
    const denials = steps["denials"]?.split("\n").filter((line) => line.includes("ironmesh_"));
    expect(denials).toEqual([expect.stringMatching(/comm="cat".*ironmesh_server_var_lib_t/)]);
  },
);
