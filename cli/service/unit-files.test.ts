// Tests the systemd units and the other files that the executable, the packages and Ansible
// install.

import { afterAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { LOG_DIR } from "#agent/api/session/admin.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import {
  AGENT_CONFIG,
  AGENT_CONFIG_TEXT,
  AGENT_FILES,
  EXECUTABLE,
  LAUNCHER,
  PACKAGED_FILES,
  SERVER_FILES,
} from "./unit-files.ts";

const UNITS = readdirSync("systemd").filter((name) => name.endsWith(".service"));
const textOf = (name: string): string => readFileSync(join("systemd", name), "utf8");
/** Only the full tier's setup installs systemd. */
const analyzesUnits = isFullTier || Bun.which("systemd-analyze") !== null;
const root = mkdtempSync(join(tmpdir(), "im-units-"));
afterAll(() => rmSync(root, { recursive: true }));

test("the files embedded in the executable match systemd/", () => {
  const carried = [...AGENT_FILES, ...SERVER_FILES];
  // The folders are only for the packages.
  const files = readdirSync("systemd", { withFileTypes: true }).filter((entry) => entry.isFile());
  expect(carried.map(({ source }) => source).sort()).toEqual(files.map(({ name }) => name).sort());
  for (const { source, text } of carried) expect(text).toBe(textOf(source));
});

test("units start the installed executable with the option file that join writes", () => {
  for (const name of UNITS) {
    expect(textOf(name)).toContain(`ExecStart=${EXECUTABLE} `);
    // MemoryDenyWriteExecute would silently disable the runtime's JIT.
    expect(textOf(name)).not.toMatch(/^MemoryDenyWriteExecute/m);
  }
  expect(textOf("ironmesh-agent.service")).toContain(`--config ${AGENT_CONFIG}\n`);
  expect(AGENT_CONFIG_TEXT.split("\n").every((line) => line === "" || line.startsWith("#"))).toBe(
    true,
  );
});

test("the agent's log directory does not hold the exported audit log", () => {
  // systemd gives the whole directory to the agent's user, with all files in it.
  const directory = `/var/log/${/^LogsDirectory=(.*)$/m.exec(textOf("ironmesh-agent.service"))?.[1]}`;
  expect(directory).toBe(LOG_DIR);
  expect(readFileSync("docs/tasks/audit.md", "utf8")).not.toContain(`--append-to ${directory}/`);
});

test("packaged files are under /usr/lib, and refer to neither /usr/local nor /etc outside /etc/ironmesh", () => {
  for (const { path, text } of PACKAGED_FILES) {
    expect(path).toMatch(/^\/usr\/lib\/(?:systemd\/system|sysusers\.d|tmpfiles\.d)\/ironmesh-/);
    expect(text.replace(/^PathChanged=.*/gm, "")).not.toMatch(/\/usr\/local|\/etc\/(?!ironmesh\/)/);
  }
});

test("only the units of the agent's user start the build that this user has pinned", () => {
  const pinned = PACKAGED_FILES.filter(({ text }) => text.includes(`ExecStart=${LAUNCHER} `));
  expect(pinned.map(({ source }) => source).sort()).toEqual(
    ["agent", "redirect", "undo"].map((name) => `ironmesh-${name}.service`),
  );
});

test("each packaged unit with a user of ours selects an SELinux domain that the module defines", () => {
  const module = textOf("selinux/ironmesh.cil");
  const domains = PACKAGED_FILES.flatMap(({ source, text }) => {
    const domain = /^SELinuxContext=-system_u:system_r:(\w+):s0$/m.exec(text)?.[1];
    return domain !== undefined && module.includes(`(type ${domain})`) ? `${source} ${domain}` : [];
  });
  expect(domains.sort()).toEqual([
    "ironmesh-agent.service ironmesh_agent_t",
    "ironmesh-redirect.service ironmesh_agent_t",
    "ironmesh-server.service ironmesh_server_t",
    "ironmesh-undo.service ironmesh_agent_t",
  ]);
});

test("the Ansible roles install the same files as join and server install", () => {
  const tasks = ["agent", "server"]
    .map((role) => readFileSync(`ansible/roles/mesh_${role}/tasks/main.yml`, "utf8"))
    .join("");
  const paths = [...AGENT_FILES, ...SERVER_FILES].map(({ path }) => path);
  expect(paths.filter((path) => !tasks.includes(`dest: ${path}\n`))).toEqual([]);
});

/** Creates a root directory with the files that the units name, and systemd's own units. */
function makeRoot(): void {
  for (const path of [EXECUTABLE, "/bin/kill", "/bin/systemd-tmpfiles"]) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), "#!/bin/sh\n", { mode: 0o755 });
  }
  mkdirSync(join(root, "etc/systemd/system"), { recursive: true });
  mkdirSync(join(root, "usr/lib/systemd"), { recursive: true });
  spawnSync("cp", ["-r", "/lib/systemd/system", join(root, "usr/lib/systemd/system")]);
  for (const name of UNITS) writeFileSync(join(root, "etc/systemd/system", name), textOf(name));
}

for (const name of analyzesUnits ? UNITS : []) {
  test(`systemd-analyze accepts every line of ${name} and rates its exposure below 3`, () => {
    makeRoot();
    const verify = ["verify", `--root=${root}`, `/etc/systemd/system/${name}`];
    const verified = spawnSync("systemd-analyze", verify, { encoding: "utf8" });
    const about = verified.stderr.split("\n").filter((line) => line.includes("ironmesh"));
    expect(about).toEqual([]);
    const offline = ["security", "--offline=true", "--no-pager", `systemd/${name}`];
    const { stdout } = spawnSync("systemd-analyze", offline, { encoding: "utf8" });
    const exposure = Number(/exposure level for \S+: ([0-9.]+)/.exec(stdout)?.[1] ?? 10);
    expect(exposure).toBeLessThan(3);
  });
}
