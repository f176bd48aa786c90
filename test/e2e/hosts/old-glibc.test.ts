// Runs a mesh on the C libraries of RHEL 7 and 8. The kernel and all other programs are this host's.
import { afterAll, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { chmodSync, cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run } from "#cli/demo/lab/shell.ts";
import { isSkipped, NEEDS_PRIVILEGES, needsProgram } from "#test/support/base/skip.ts";
import { expectSmokeTestPassed, SMOKE_TEST } from "#test/support/hosts/smoke-test.ts";

const skips = isSkipped(
  "old C libraries",
  process.arch === "x64" ? (NEEDS_PRIVILEGES ?? needsProgram("socat")) : "needs x86-64",
);
const EXECUTABLE = process.env["IRONMESH_EXECUTABLE"] ?? "dist/meshctl";
const LOADER = "ld-linux-x86-64.so.2";
const OLD_LOADER = "ld-older-x86-64.so.2";
const directory = mkdtempSync(join(tmpdir(), "im-glibc-"));
afterAll(() => rmSync(directory, { recursive: true }));

/** Copies an executable, and overwrites the first C string that ends with `text`. */
function copyPatched(from: string, to: string, text: string, replacement: string): void {
  const bytes = readFileSync(from);
  bytes.write(replacement, bytes.indexOf(`${text}\0`));
  writeFileSync(to, bytes, { mode: 0o755 });
}

for (const version of ["2.17", "2.28"])
  test.skipIf(skips)(
    `a mesh carries traffic and upgrades in place on glibc ${version}`,
    async () => {
      const source = join(
        execFileSync("bash", ["test/peers/glibc"], { encoding: "utf8" }).trim(),
        version,
      );
      // This becomes /lib64, which Red Hat's loader searches if it has no cache. Debian's never does.
      const lib64 = join(directory, version);
      cpSync(source, lib64, { recursive: true });
      chmodSync(lib64, 0o755);
      writeFileSync(join(lib64, LOADER), readFileSync(`/lib64/${LOADER}`));
      copyPatched(join(source, LOADER), join(lib64, OLD_LOADER), "/ld.so.cache", "/no");
      copyPatched(EXECUTABLE, join(lib64, "meshctl"), LOADER, OLD_LOADER);
      const script = `mount --bind ${lib64} /lib64; mount -t tmpfs run /run; PATH=/lib64:$PATH bash ${SMOKE_TEST} 2>&1`;
      const unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"];
      const { stdout, stderr } = await run([...unshare, "bash", "-ec", script], {
        timeoutMs: 600_000,
      });
      expectSmokeTestPassed(stderr + stdout, { libc: expect.stringContaining("/lib64/libc.so.6") });
    },
  );
