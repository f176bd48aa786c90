// Runs step 12 of `npm start -- --check` alone: the demo on a real Consul, from the built
// executable.
import { expect, setDefaultTimeout, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { isSkipped, NEEDS_EXECUTABLE, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { consulExecutable } from "#test/support/server/consul.ts";

const WITHIN_MS = 900_000;
const OUTAGE_SECONDS = "60";
setDefaultTimeout(WITHIN_MS + 10_000);
const cannotRun = isSkipped("the demo on Consul", NEEDS_PRIVILEGES ?? NEEDS_EXECUTABLE);

const run = (env: Record<string, string>, ...more: readonly string[]) =>
  spawnSync(process.execPath, ["test/demo/main.ts", ...more], {
    encoding: "utf8",
    timeout: WITHIN_MS,
    env: { ...process.env, ...env },
  });

const story = test.skipIf(cannotRun);
story("step 12 of the demo's check passes on a real Consul, and leaves nothing behind", () => {
  const { status, stdout, stderr } = run(
    { IRONMESH_CONSUL: consulExecutable() },
    ...["--part", "12", "--consul-away", OUTAGE_SECONDS],
  );
  console.log(stdout, stderr);
  expect(status).toBe(0);
  expect(stdout).toMatch(/^ok 12 /m);
  const left = spawnSync("ls", ["/run/netns", "/etc/netns", "/run"], { encoding: "utf8" }).stdout;
  expect(left).not.toMatch(/im-demo|ironmesh-demo/);
});

test.skipIf(cannotRun)("the demo explains how to get Consul when it is missing", () => {
  const { status, stderr } = run(
    { IRONMESH_CONSUL: "", PATH: "/nonexistent" },
    "--registry",
    "consul",
  );
  expect(status).toBe(1);
  expect(stderr).toContain("Cannot find the Consul executable: run");
});
