// The demo's rootless mode, from the built executable. As root, the test drops the capabilities that an ordinary container lacks.
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { spawn, spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { until } from "#cli/demo/lab/until.ts";
import { IS_ROOTLESS } from "#cli/demo/parts/privileges.ts";
import { fullTierTest, isFullTier } from "#test/support/base/full-tier.ts";

const TIMEOUT_MS = 900_000;
setDefaultTimeout(TIMEOUT_MS + 10_000);
const DROPPED = "-net_admin,-sys_admin";
const UNPRIVILEGED = IS_ROOTLESS
  ? []
  : ["setpriv", "--bounding-set", DROPPED, "--inh-caps", DROPPED, "--"];
const directory = mkdtempSync(join(tmpdir(), "im-rootless-"));
const env = {
  ...process.env,
  NO_COLOR: "1",
  TMPDIR: directory,
  IRONMESH_CONFIG: join(directory, "contexts.json"),
};
afterAll(() => rmSync(directory, { recursive: true, force: true }));

function check(...args: readonly string[]) {
  const [file = "", ...rest] = [...UNPRIVILEGED, process.execPath, "test/demo/main.ts", ...args];
  return spawnSync(file, rest, { env, encoding: "utf8", timeout: TIMEOUT_MS });
}

/** The processes that inherited this test's TMPDIR. */
const demoProcesses = (): readonly string[] =>
  readdirSync("/proc").filter((pid) => {
    try {
      return readFileSync(`/proc/${pid}/environ`, "utf8").includes(`TMPDIR=${directory}\0`);
    } catch {
      return false; // not a process, one of another user, or one that has exited
    }
  });

// The full tier adds the canary's 4,000 pages, the restarts and the certificate rotation.

test("the check holds without privileges, names the steps that it skips, and leaves nothing behind", () => {
  const { status, stdout, stderr } = check(...(isFullTier ? [] : ["--part", "2,5,6"]));
  console.log(stdout, stderr);
  expect(status).toBe(0);
  expect(stdout).toContain("It does not separate local users");
  expect(stdout).toMatch(/^skipped 6, which needs .+: it disconnects/m);
  expect(stdout.match(/^ok \d+ /gm)).toHaveLength(isFullTier ? 12 : 2);
  expect(readdirSync(directory)).toEqual([]);
  expect(demoProcesses()).toEqual([]);
});

test("the check fails if none of its steps can run, and rejects Consul", () => {
  expect(check("--part", "6")).toMatchObject({
    status: 1,
    stdout: expect.stringContaining("none of the selected steps"),
  });
  expect(check("--registry", "consul")).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("--registry consul needs"),
  });
});

fullTierTest()(
  "`meshctl demo` listens only on loopback, and its processes end when it is killed",
  async () => {
    const [file = "", ...args] = [...UNPRIVILEGED, "dist/meshctl", "demo"];
    const demo = spawn(file, args, { env, stdio: ["ignore", "pipe", "inherit"] });
    try {
      for await (const line of createInterface({ input: demo.stdout }))
        if (line.startsWith("load: ")) break;
      const pids = demoProcesses();
      const addresses = spawnSync("ss", ["-Htulnp"], { encoding: "utf8" })
        .stdout.split("\n")
        .filter((line) => pids.some((pid) => line.includes(`pid=${pid},`)))
        .map((line) => line.split(/\s+/)[4] ?? "");
      expect(addresses).toContain("127.77.1.10:15008");
      expect(addresses.filter((one) => !one.startsWith("127."))).toEqual([]);
    } finally {
      demo.kill("SIGKILL");
    }
    await until("the end of all processes", 10_000, async () => demoProcesses().length === 0);
  },
  TIMEOUT_MS,
);
