// The bookstore example with Debian's Ansible, over SSH to three booted machines: installation, rolling updates and removal.
// The server and the agent on store-1 run under Deno.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { chmodSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import type { LoginResponse } from "#agent/api/operator/operator-api.ts";
import { createKey } from "#registry/backup/backup-file.ts";
import { Ansible, changesOf, type Play, sshVariables } from "#test/ansible/ansible.ts";
import { DENO_SCRIPT, requireDeno } from "#test/support/base/deno-script.ts";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { callsOf } from "./support/calls.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { enableSsh } from "./support/ssh.ts";

setDefaultTimeout(900_000);
const isHere = canBoot("the Ansible roles", ["ansible-playbook", "ssh-keygen"]);
const NAMES = ["a", "b", "c"] as const;
const STORES = ["store-1", "store-2", "store-3"];
const SITE = "ironmesh.mesh.site";
const MESHCTL = "IRONMESH_CONFIG=/etc/ironmesh/operator.json meshctl";
const REMOVE = "ironmesh.mesh.remove";

let hosts: Hosts;
let ansible: Ansible;
const machines = new Map<string, Machine>();
const machine = (name: string): Machine => {
  const found = machines.get(name);
  if (found === undefined) throw new Error(`no machine ${name}`);
  return found;
};

/** Nothing listens there, and the mesh must work all the same. */
const PROXY = "http://mesh:a$b%2F'c@127.0.0.1:1";
const example = (name: string): string => `${ansible.collection}/examples/bookstore/${name}`;

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  await Promise.all(
    NAMES.map(async (name) =>
      machines.set(name, await Machine.boot(name, hosts.namespaceOf(name))),
    ),
  );
  await enableSsh(machines.values(), `${hosts.directory}/key`);
  ansible = await Ansible.install("debian", hosts.directory, hosts.namespaceOf("c"));
  // store-1 is the machine a, which also runs the server.
  const inventory = NAMES.reduce(
    (text, name, i) => text.replaceAll(`10.0.0.1${i + 1}`, ADDRESS[name]),
    readFileSync(example("inventory.yml"), "utf8"),
  );
  writeFileSync(example("inventory.yml"), inventory);
  symlinkSync(resolve("dist/meshctl"), example("meshctl"));
  symlinkSync(resolve(DENO_SCRIPT), example("meshctl-deno"));
  const script = "{{ mesh_binary }}-deno";
  const variables = {
    mesh_agent_binary: script,
    mesh_server_binary: script,
    mesh_deno: requireDeno(),
    mesh_environment: { HTTPS_PROXY: PROXY },
    mesh_server_client_secrets: { "wiki-login": "a client secret" },
  };
  mkdirSync(example("host_vars"));
  writeFileSync(example("host_vars/store-1.json"), JSON.stringify(variables));
});
afterAll(async () => {
  if (hosts === undefined) return;
  for (const one of machines.values()) await one.remove();
  await hosts.down();
});

function play(...args: readonly string[]): Promise<Play> {
  const ssh = JSON.stringify(sshVariables(`${hosts.directory}/key`));
  return ansible.tryPlay(example("inventory.yml"), "-e", ssh, ...args);
}

function expectGood({ code, stdout, stderr, hosts: counts }: Play, names = STORES): void {
  if (code !== 0) console.error(stdout.slice(-6_000), stderr.slice(-2_000));
  expect(code).toBe(0);
  expect([...counts.keys()].sort()).toEqual(names);
}

/** Runs the playbook on one host, and returns the number of changes. */
async function siteOn(name: string, ...args: readonly string[]): Promise<number | undefined> {
  const recap = await play(SITE, "--limit", name, ...args);
  expectGood(recap, [name]);
  return changesOf(recap)[0];
}

/** Runs only the server's role, and returns the number of changes. */
async function serverRole(...args: readonly string[]): Promise<number | undefined> {
  const only = { hosts: "mesh_server", gather_facts: false, roles: ["ironmesh.mesh.mesh_server"] };
  writeFileSync(example("server.yml"), JSON.stringify([only]));
  const recap = await play(example("server.yml"), ...args);
  expectGood(recap, ["store-1"]);
  return changesOf(recap)[0];
}

test.skipIf(!isHere)("check mode on a bare host succeeds and installs nothing", async () => {
  await siteOn("store-1", "--check", "--diff");
  expect((await machine("a").exec("test", "-e", "/usr/local/bin/meshctl")).code).toBe(1);
});

test.skipIf(!isHere)("one playbook takes three bare machines to a meshed bookstore", async () => {
  expectGood(await play(example("bookstore.yml")));
  const page = await eventually(
    "the page with details, reviews and stars",
    async () => {
      const { stdout } = await machine("c").exec(
        "curl",
        "-s",
        "-m",
        "5",
        "http://productpage:9080/productpage",
      );
      return ["author", "stars"].every((field) => stdout.includes(field)) ? stdout : undefined;
    },
    20_000,
  );
  expect(page.length).toBeGreaterThan(100);
  const direct = await machine("c").sh(
    "curl -s -o /dev/null -w '%{http_code}' http://reviews:9080/reviews/0",
  );
  expect(direct).toBe("403"); // only productpage may
});

test.skipIf(!isHere)("the roles pass the proxy to both services", async () => {
  for (const unit of ["ironmesh-agent", "ironmesh-server"]) {
    const environment = `xargs -0 -n1 </proc/$(systemctl show -p MainPID --value ${unit})/environ`;
    expect((await machine("a").sh(environment)).split("\n")).toContain(`HTTPS_PROXY=${PROXY}`);
  }
});

test.skipIf(!isHere)("the role stores the client secrets", async () => {
  expect(await machine("a").sh(`${MESHCTL} resource secret list`)).toContain("wiki-login");
});

test.skipIf(!isHere)("the second run changes nothing", async () => {
  const recap = await play(example("bookstore.yml"));
  expectGood(recap);
  expect(changesOf(recap)).toEqual([0, 0, 0]);
});

test.skipIf(!isHere)("the role replaces its operator token two weeks before expiry", async () => {
  const self = async (): Promise<LoginResponse> =>
    JSON.parse(await machine("a").sh(`${MESHCTL} auth whoami -o json`));
  const daysLeft = async () => (((await self()).expiresAtMs ?? 0) - Date.now()) / 86_400_000;
  const state = "/var/lib/ironmesh/server";
  await machine("a").sh(
    `${MESHCTL} auth operator create ${(await self()).operator} --replace --ttl 13d --state-dir ${state} | ${MESHCTL} auth login "$(grep -o 'https://[^"]*' ${state}/local-access.json)" --ca-sha256 "$(cat ${state}/ca-sha256)"`,
  );
  expect(await daysLeft()).toBeLessThan(14);
  await serverRole();
  expect(await daysLeft()).toBeGreaterThan(365);
});

test.skipIf(!isHere)("a joined host gets another service account, and keeps its own", async () => {
  const more = JSON.stringify({ mesh_agent_service_accounts: ["default/extra"] });
  expect(await siteOn("store-2", "-e", more)).toBe(1);
  const listed = await machine("a").sh(`${MESHCTL} host grant list | grep ^store-2`);
  for (const name of ["details", "reviews", "extra"]) expect(listed).toContain(`default/${name}`);
});

const versionsServed = (): Promise<string[]> =>
  Promise.all(
    NAMES.map((name) =>
      machine(name)
        .sh("sha256sum /usr/local/bin/meshctl | cut -c1-8; systemctl is-active ironmesh-agent")
        .catch(String),
    ),
  );

/** Changes with each start of the unit, but not with a reload. */
const invocationOn = (name: string): Promise<string> =>
  machine(name).sh("systemctl show -P InvocationID ironmesh-agent");

test.skipIf(!isHere)("a rolling update reloads every agent, and no request fails", async () => {
  const invocations = await Promise.all(NAMES.map(invocationOn));
  const before = await versionsServed();
  // The same program with another hash: the loader ignores the padding of the ELF header.
  const newer = `${hosts.directory}/meshctl-newer`;
  const bytes = readFileSync("dist/meshctl");
  bytes[15] = 1;
  writeFileSync(newer, bytes);
  chmodSync(newer, 0o755);
  writeFileSync(`${newer}-deno`, readFileSync(DENO_SCRIPT, "utf8").replace("\n", "\n\n"));
  const { statuses } = await callsOf(
    machine("c"),
    "http://productpage:9080/productpage",
    async () => expectGood(await play(SITE, "-e", `mesh_binary=${newer}`)),
    { user: "root", pauseMs: 150 },
  );
  expect(new Set(statuses)).toEqual(new Set(["200"]));
  const after = await versionsServed();
  expect(after.filter((one, i) => one === before[i])).toEqual([]);
  const running = `cd /proc/$(systemctl show -p MainPID --value ironmesh-agent)
    find exe fd -ignore_readdir_race -lname '*/meshctl*' -printf %l`;
  for (const name of NAMES) expect(await machine(name).sh(running)).toBe("/usr/local/bin/meshctl");
  expect(await Promise.all(NAMES.map(invocationOn))).toEqual(invocations);
});

test.skipIf(!isHere)("a failed reload stops the play, and the next play repeats it", async () => {
  const [b, invocation] = [machine("b"), await invocationOn("b")];
  const variables = JSON.stringify({ mesh_agent_options: ["metrics 192.0.2.1:15020"] });
  const { code, stdout } = await play(SITE, "--limit", "store-2", "-e", variables);
  expect(code).not.toBe(0);
  expect(stdout).toContain("--metrics: cannot listen on 192.0.2.1:15020");
  await b.sh("ip address add 192.0.2.1/32 dev lo");
  await siteOn("store-2", "-e", variables);
  expect(await b.sh("curl -s http://192.0.2.1:15020/healthz/ready")).toBe("ready");
  expect(await invocationOn("b")).toBe(invocation);
  await b.sh("ip address del 192.0.2.1/32 dev lo");
});

test.skipIf(!isHere).each([
  ["an option that a reload refuses", { mesh_agent_options: ["no-dns"] }],
  ["a new environment", { mesh_agent_environment: { NO_PROXY: "example.com" } }],
])("the role restarts the agent for %s", async (_, variables) => {
  const invocation = await invocationOn("b");
  await siteOn("store-2", "-e", JSON.stringify(variables));
  expect(await invocationOn("b")).not.toBe(invocation);
});

test.skipIf(!isHere)("an invalid agent configuration is not installed", async () => {
  const variables = JSON.stringify({ mesh_agent_options: ["access-log sometimes"] });
  const { code, stdout } = await play(SITE, "--limit", "store-2", "-e", variables);
  expect(code).not.toBe(0);
  expect(stdout).toContain("--access-log must be");
  expect(
    await machine("b").sh(
      "systemctl is-active ironmesh-agent; grep -c sometimes /etc/ironmesh/agent.conf || true",
    ),
  ).toBe("active\n0");
});

test.skipIf(!isHere)(
  "a rolling update stops at the first host that fails, and leaves the next unchanged",
  async () => {
    const before = await versionsServed();
    const sick = `${hosts.directory}/meshctl-sick`;
    writeFileSync(sick, '#!/bin/sh\n[ "$1" = version ] || exit 3\n', { mode: 0o755 });
    const variables = JSON.stringify({ mesh_agent_binary: sick, mesh_agent_ready_seconds: 5 });
    const { code, hosts: counts } = await play(SITE, "--limit", "store-2,store-3", "-e", variables);
    expect(code).not.toBe(0);
    expect(counts.get("store-2")?.failed).toBe(1);
    expect((await versionsServed())[2]).toBe(before[2]);
    await siteOn("store-2");
  },
);

test.skipIf(!isHere)(
  "the role schedules backups, and agents follow the server's new address",
  async () => {
    const [server, key] = [machine("a"), await createKey()];
    server.write("root/backup.key", key.identityText);
    await server.sh("mkdir /srv/saved; touch -d '20 days ago' /srv/saved/mesh-0.backup");
    const variables = JSON.stringify({
      mesh_server_backup_recipients: [key.recipient],
      mesh_server_backup_dir: "/srv/saved",
      mesh_server_options: ["listen [::]:15011"],
    });
    await siteOn("store-1", "-e", variables);
    expect(await serverRole("-e", variables)).toBe(0);
    const verify = "meshctl server restore /srv/saved/* --identity /root/backup.key --dry-run";
    expect(await server.sh(verify)).toContain("option listen [::]:15011");
    await server.sh("systemctl is-active ironmesh-backup.timer");
    await eventually("another host uses the new port", async () => {
      const status = JSON.parse(await machine("b").sh("meshctl status --agent -o json || :"));
      return status.server.isConnected && status.server.url.endsWith(":15011");
    });
  },
);

test.skipIf(!isHere)("removal leaves no file, rule or user", async () => {
  expectGood(await play(REMOVE, "-e", "mesh_server_purge=true"));
  await machine("a").sh("rm /usr/local/bin/deno"); // it stays, because other programs may use it
  for (const name of NAMES)
    expect(
      await machine(name).sh(
        "find / -xdev -iname '*ironmesh*' -not -path '/var/log/*' -not -path '/proc/*' -not -path '/tmp/*'; ls /usr/local/bin; nft list ruleset; getent passwd ironmesh ironmesh-server || true",
      ),
    ).toBe("");
  const again = await play(REMOVE, "-e", "mesh_server_purge=true");
  expectGood(again);
  expect(changesOf(again)).toEqual([0, 0, 0]);
});
