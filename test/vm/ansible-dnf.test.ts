// Runs the roles through sudo on machines with dnf and without apt. See support/dnf-host.ts for what they share with Red Hat.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { readdirSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { createKey } from "#registry/backup/backup-file.ts";
import { Ansible, changesOf, sshVariables } from "#test/ansible/ansible.ts";
import { ADDRESS, Hosts } from "#test/support/hosts/hosts.ts";
import { makeDnfHost, WITH_DNF } from "./support/dnf-host.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { enableSsh } from "./support/ssh.ts";
import { testPackages } from "./support/test-packages.ts";

setDefaultTimeout(900_000);
const isHere = canBoot("the roles with dnf", [
  "ansible-playbook",
  "ssh-keygen",
  "rpmbuild",
  "createrepo_c",
]);
let hosts: Hosts;
let ansible: Ansible;
/** Runs the server and an agent from the bare executable. */
let a: Machine;
/** Runs an agent from the .rpm. */
let b: Machine;

const at = (name: string): string => join(hosts.directory, name);
const play = (name: string) => ansible.play(at("inventory.json"), `ironmesh.mesh.${name}`);

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  a = await Machine.boot("a", hosts.namespaceOf("a"), WITH_DNF);
  b = await Machine.boot("b", hosts.namespaceOf("b"), WITH_DNF);
  await enableSsh([a, b], at("key"));
  await Promise.all([a, b].map(makeDnfHost));
  ansible = await Ansible.install("debian", hosts.directory, hosts.namespaceOf("c"));
  const packages = testPackages(hosts.directory, "1.0", resolve("dist/meshctl"));
  const rpm = readdirSync(packages).find((name) => name.endsWith(".rpm")) ?? "";
  const vars = {
    ...sshVariables(at("key")),
    ansible_user: "admin",
    mesh_serial: 2,
    mesh_server_options: [`advertise ${ADDRESS.a}`],
    mesh_server_backup_recipients: [(await createKey()).recipient],
    mesh_server_resources: [resolve("docs/examples/strict-mtls.yaml")],
    mesh_server_purge: true,
    mesh_agent_service_accounts: ["default/app"],
  };
  const members = {
    a: { ansible_host: ADDRESS.a, mesh_binary: resolve("dist/meshctl") },
    b: { ansible_host: ADDRESS.b, mesh_package: join(packages, rpm) },
  };
  const groups = {
    all: { vars },
    mesh_server: { hosts: { a: {} } },
    mesh_agent: { hosts: members },
  };
  writeFileSync(at("inventory.json"), JSON.stringify(groups));
});
afterAll(async () => {
  await a?.remove();
  await b?.remove();
  await hosts?.down();
});

test.skipIf(!isHere)(
  "the roles set up hosts with dnf, from the executable and from the .rpm",
  async () => {
    await play("site");
    for (const machine of [a, b])
      await machine.sh("rpm -q nftables && systemctl is-active ironmesh-agent");
    expect(await b.sh("rpm -qf /usr/bin/meshctl")).toStartWith("ironmesh-1.0");
    expect(await a.sh("stat -c '%U %a' /var/backups; ls /var/backups/ironmesh")).toStartWith(
      "root 755\nmesh-",
    );
  },
);

test.skipIf(!isHere)("the second run changes nothing on hosts with dnf", async () => {
  expect(changesOf(await play("site"))).toEqual([0, 0]);
});

test.skipIf(!isHere)("removal leaves no rule, key or timer on hosts with dnf", async () => {
  await play("remove");
  for (const machine of [a, b])
    expect(
      await machine.sh(
        "nft list ruleset; ls /usr/local/bin; find /etc /var/lib -name host.json -o -name '*ironmesh-backup*'",
      ),
    ).toBe("");
});
