// Runs a mesh on an arm64 machine that qemu emulates. The machine's clock counts instructions, so a
// busy host causes no time-outs in it. It has one CPU, so it cannot show faults of memory ordering.
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run } from "#cli/demo/lab/shell.ts";
import { expectSmokeTestPassed, SMOKE_TEST } from "#test/support/hosts/smoke-test.ts";
import { arm64Image } from "./support/arm64-image.ts";
import { canBoot } from "./support/machine.ts";

const TIMEOUT_MS = 1_500_000;
setDefaultTimeout(TIMEOUT_MS);
const isHere = canBoot("arm64", ["qemu-system-aarch64", "cpio", "depmod"]);
const directory = mkdtempSync(join(tmpdir(), "im-arm64-"));
afterAll(() => rmSync(directory, { recursive: true }));

const INIT = `#!/bin/bash
export PATH=/usr/sbin:/usr/bin:/opt
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t devtmpfs dev /dev
mount -t tmpfs run /run
ln -s /proc/self/fd /dev/fd
ln -s /proc/self/fd/0 /dev/stdin
rmdir /var/run && ln -s /run /var/run
touch /etc/resolv.conf
echo; echo == machine; uname -m; grep -m 1 KernelPageSize /proc/self/smaps; echo == start
bash /opt/smoke-test.sh </dev/null
echo o >/proc/sysrq-trigger
sleep 60
`;

test.skipIf(!isHere)("a mesh carries traffic and upgrades in place on arm64", async () => {
  const image = await arm64Image();
  mkdirSync(join(directory, "opt"));
  writeFileSync(join(directory, "init"), INIT, { mode: 0o755 });
  const script = `${process.execPath} build.ts --target linux-arm64 --outfile ${directory}/opt/meshctl
    cp ${SMOKE_TEST} ${directory}/opt; cd ${directory}
    find init opt | cpio --quiet -o -H newc | cat ${image}/initramfs - >initramfs
    exec qemu-system-aarch64 -M virt -cpu neoverse-n1 -m 3000 -icount shift=0,sleep=off -rtc clock=vm \\
      -display none -serial file:console -no-reboot -nic none -kernel ${image}/kernel -initrd initramfs \\
      -append 'console=ttyAMA0 loglevel=1 panic=-1 mitigations=off cryptomgr.notests init_on_alloc=0'`;
  writeFileSync(join(directory, "console"), "");
  const { stderr } = await run(["sh", "-ec", script], { timeoutMs: TIMEOUT_MS - 100_000 });
  expectSmokeTestPassed(stderr + (await Bun.file(join(directory, "console")).text()), {
    machine: expect.stringMatching(/^aarch64\nKernelPageSize: +16 kB$/),
    descriptors: expect.stringMatching(/io_uring/),
  });
});
