// Tests old hardware and an old kernel, emulated by qemu. Debian 11's Linux 5.10 runs with
// cgroup v1 and without nft_tproxy, as a stand-in for Linux 4.18.

import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run, runOrThrow } from "#cli/demo/lab/shell.ts";
import { isSkipped } from "#test/support/base/skip.ts";
import { cached } from "./support/cached.ts";
import { findMirror, needsMirror } from "./support/debian-mirror.ts";
import { canBoot } from "./support/machine.ts";
import { NO_DISK_TIMEOUT } from "./support/qemu.ts";

const TIMEOUT_MS = 1_500_000;
setDefaultTimeout(TIMEOUT_MS);
const isHere =
  process.arch === "x64" &&
  canBoot("old hosts", ["qemu-system-x86_64", "qemu-x86_64", "mke2fs"]) &&
  !isSkipped("old hosts", needsMirror("bullseye"));
const directory = mkdtempSync(join(tmpdir(), "im-old-"));
afterAll(() => rmSync(directory, { recursive: true, force: true }));

const PACKAGES =
  "linux-image-cloud-amd64,tiny-initramfs,iproute2,iptables,ipset,nftables,curl,busybox,netbase";
const workload = (name: string, rest: string): string =>
  `apiVersion: ironmesh.dev/v1\nkind: Workload\nmetadata: { name: ${name}, namespace: default }\nspec: { hosts: [old], serviceAccount: ${name}, ${rest} }\n`;
const RESOURCES = [
  workload(
    "reviews",
    "process: { user: reviews }, services: [{ name: reviews, ports: [{ port: 9080, name: http }, { port: 5060, protocol: UDP }] }]",
  ),
  workload("productpage", "process: { user: productpage }"),
  workload("sliced", "process: { slice: app.slice }"),
  "apiVersion: security.istio.io/v1\nkind: PeerAuthentication\nmetadata: { name: default, namespace: default }\nspec: { mtls: { mode: STRICT } }\n",
].join("---\n");

/** Returns the output of each step of old-kernel.sh. The machine's clock counts instructions, so a busy host causes no time-outs in it. */
async function boot(): Promise<Record<string, string>> {
  const how = { timeoutMs: TIMEOUT_MS };
  const root = await cached("kernel-bullseye", PACKAGES, async (draft) => {
    // The kernel has the drivers for its disk built in, and an initramfs cannot be built in a
    // chroot.
    const divert =
      'chroot "$1" dpkg-divert --no-rename --add /etc/kernel/postinst.d/tiny-initramfs';
    const include = [
      `--include=${PACKAGES}`,
      `--aptopt=APT::Default-Release "bullseye"`,
      `--essential-hook=${divert}`,
    ];
    await runOrThrow(
      [
        "mmdebstrap",
        "--quiet",
        "--variant=essential",
        ...include,
        "bullseye",
        draft,
        `${findMirror("bullseye")}`,
      ],
      how,
    );
  });
  const at = (name: string): string => join(directory, name);
  writeFileSync(at("resources.yaml"), RESOURCES);
  const script = `cp -a ${root} ${at("root")}; cp ${at("resources.yaml")} ${at("root")}
    install -m 755 test/vm/old-kernel.sh ${at("root/init.sh")}; install -m 755 dist/meshctl ${at("root/usr/bin")}
    mke2fs -q -t ext4 -d ${at("root")} ${at("disk")} 800M
    qemu-system-x86_64 -icount shift=0,sleep=off -rtc clock=vm -cpu Nehalem -m 1500 -nographic -no-reboot -nic none -kernel ${root}/vmlinuz \\
      -drive file=${at("disk")},format=raw,if=none,id=disk,cache=unsafe -device nvme,drive=disk,serial=1 \\
      -append 'root=/dev/nvme0n1 rootwait rw init=/init.sh console=ttyS0 quiet panic=-1 mitigations=off ${NO_DISK_TIMEOUT}' </dev/null >${at("console")}`;
  await runOrThrow(["sh", "-ec", script], how);
  const text = readFileSync(at("console"), "utf8").replaceAll("\r", "");
  console.log(text);
  return Object.fromEntries(text.split("== ").map((part) => [part.split("\n")[0], part]));
}

test.skipIf(!isHere)(
  "on an old kernel and a CPU without AVX, the agent serves, the guard holds, and check reports the gaps",
  async () => {
    const steps = await boot();
    expect(steps["before"]).toContain("hello\n200");
    expect(steps["call"]).toContain("hello\n200");
    expect(steps["metrics"]).toMatch(/source_workload="productpage".*mutual_tls/);
    expect(steps["plaintext"]).toMatch(/\n(000|403)\n/);
    expect(steps["status"]).toContain("this host has no slice app.slice");
    for (const gap of [
      "ERROR +tables with an owner",
      "ERROR +nft cannot load",
      "warning +cgroup v2",
    ])
      expect(steps["check"]).toMatch(new RegExp(gap));
    expect(steps["unguarded"]).toContain("nft cannot load the guard");
    expect(steps["unaccepted"]).toContain("--accept-gap table-owner;");
    expect(steps["check"]).not.toMatch(/ERROR +Linux/);
    expect(steps["check"]).toContain("a redirect by iptables works on this kernel");
    // With the agent killed and the NAT rules flushed, the guard still rejects plaintext.
    expect(steps["guard"]).toContain("Connection refused");
  },
);

test.skipIf(!isHere)(
  "a CPU without SSE4.2 cannot run meshctl, and the package reports it",
  async () => {
    const version = (cpu: string) =>
      run(["sh", "-c", `ulimit -c 0; qemu-x86_64 -cpu ${cpu} dist/meshctl version`], {
        timeoutMs: 120_000,
      });
    expect((await version("Nehalem")).stdout).toStartWith("meshctl ");
    expect((await version("kvm64")).code).not.toBe(0);
    const install = (flags: string) => {
      writeFileSync(join(directory, "cpuinfo"), `flags\t\t: fpu sse sse2 ${flags}\n`);
      const script = `mount --bind ${directory}/cpuinfo /proc/cpuinfo; . systemd/packages/on-host.sh; before_install`;
      return run(["unshare", "--mount", "sh", "-ec", script]);
    };
    expect(await install("pni")).toMatchObject({
      code: 1,
      stderr: expect.stringContaining("lacks SSE4.2"),
    });
    expect(await install("sse4_2")).toMatchObject({ code: 0 });
  },
);
