// Runs the package scripts in a temporary root, for code paths that the VM tests do not reach.
// test/vm/packages.test.ts runs the real packages.
import { afterAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { LOG_DIR } from "#agent/api/session/admin.ts";
import { JOIN_FILES, PACKAGED_FILES } from "#cli/service/unit-files.ts";

const directory = mkdtempSync(join(tmpdir(), "im-scripts-"));
afterAll(() => rmSync(directory, { recursive: true }));

/** Runs `call` on a booted host whose units are all in one state. `out` lists the calls of systemctl. */
function runOnHost(call: string, files: Record<string, string>, areUnitsActive: boolean) {
  const root = mkdtempSync(join(directory, "host-"));
  const all = {
    ...Object.fromEntries(PACKAGED_FILES.map(({ path, text }) => [path, text])),
    "/usr/bin/meshctl": "#!/bin/sh\nexit 1\n",
    ...files,
  };
  const moved = (text: string): string => text.replace(/(?<!\w)\/(?:etc|usr|var)\//g, `${root}$&`);
  for (const [path, text] of Object.entries(all)) {
    mkdirSync(dirname(root + path), { recursive: true });
    writeFileSync(root + path, moved(text), { mode: 0o755 });
  }
  const script = [
    moved(readFileSync("systemd/packages/on-host.sh", "utf8")),
    'is_booted() { :; }; systemctl() { echo "$*"; }',
    `is_active() { ${areUnitsActive}; }; is_enabled() { :; }`,
    call,
  ].join("\n");
  const { status, stdout } = spawnSync("sh", ["-c", script], { encoding: "utf8" });
  return { status, out: stdout, has: (path: string): boolean => existsSync(root + path) };
}

test("a removal that cannot clear the redirect starts the stopped units again", () => {
  const { status, out } = runOnHost("before_removal", {}, true);
  expect(status).toBe(1);
  expect(out.trim().split("\n").at(-1)).toMatch(/^start .*ironmesh-agent.service/);
  expect(runOnHost("before_removal", {}, false).out).not.toContain("start");
});

test("a package takes over an image that has only the join unit", () => {
  const copies = Object.fromEntries(JOIN_FILES.map(({ path, text }) => [path, text]));
  const files = { ...copies, "/usr/local/bin/meshctl": "" };
  const { status, out, has } = runOnHost("take_over_copies", files, false);
  expect([status, JOIN_FILES.filter(({ path }) => has(path))]).toEqual([0, []]);
  expect(out).toMatch(/reenable .*ironmesh-join.service/);
});

test("a purge deletes the access logs, and keeps an exported audit log", () => {
  const [access, audit] = [`${LOG_DIR}/access.log`, "/var/log/ironmesh/audit.jsonl"];
  const { status, has } = runOnHost(
    "getent() { false; }; purge",
    { [access]: "", [audit]: "" },
    false,
  );
  expect([status, has(access), has(audit)]).toEqual([0, false, true]);
});

test("an upgrade in place starts the dead-man's switch, which older versions lack", () => {
  expect(runOnHost("renew_agent", {}, true).out).toContain("start ironmesh-undo.path");
});

test.each([
  ["2", "1"],
  ["none", "2"],
])(
  "an installation while the agent is down, with build %s unproven, keeps build %s",
  (unproven, kept) => {
    const builds = ["1", "2", "3"].map((name) => [
      `/usr/libexec/ironmesh/builds/${name}/meshctl`,
      "",
    ]);
    const files = { ...Object.fromEntries(builds), "/var/lib/ironmesh/agent/trust.json": "" };
    const call = `cd "$state/agent"; ln -s 1 build-previous; ln -s 2 build-pinned; ln -s ${unproven} build-unproven
    build=3; renew_agent; prune_builds; echo $(ls "$libexec/builds") "$(linked_build previous),$(linked_build pinned)"`;
    expect(runOnHost(call, files, false).out).toBe(`${kept} 3 ${kept},\n`);
  },
);
