// The Ansible role starts a server under its unit, on a booted machine, with a real Vault as its CA.
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { ANSIBLE_VERSIONS, Ansible, sshVariables } from "#test/ansible/ansible.ts";
import { ADDRESS, Hosts } from "#test/support/hosts/hosts.ts";
import { TestVault } from "#test/support/security/vault.ts";
import { mountPki, newRoot, runPage } from "#test/support/security/vault-pki.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { enableSsh } from "./support/ssh.ts";

setDefaultTimeout(900_000);
const isHere = canBoot("the Ansible role with Vault", ["ansible-playbook", "ssh-keygen"]);
let hosts: Hosts;
let server: Machine;
let vault: TestVault;

afterAll(async () => {
  await vault?.stop();
  await server?.remove();
  await hosts?.down();
});

test.skipIf(!isHere)("the role sets up AppRole, then a token, and logs neither", async () => {
  hosts = await Hosts.up();
  const [{ directory }, namespace] = [hosts, hosts.namespaceOf("a")];
  server = await Machine.boot("a", namespace);
  await enableSsh([server], `${directory}/key`);
  vault = await TestVault.start(undefined, namespace);
  await mountPki(vault, "pki");
  const rootPem = await newRoot(vault);
  const { token, roleId, secretId } = runPage(vault, directory, ["ip", "netns", "exec", namespace]);
  const ansible = await Ansible.install(ANSIBLE_VERSIONS[0], directory, hosts.namespaceOf("c"));
  const inventory = `${directory}/inventory.json`;
  for (const [credential = "", ...options] of [[secretId, `vault-role-id ${roleId}`], [token]]) {
    const variables = {
      ...sshVariables(`${directory}/key`),
      ansible_host: ADDRESS.a,
      mesh_binary: resolve("dist/meshctl"),
      mesh_server_options: [`vault-address ${vault.url}`, ...options],
      mesh_server_vault_credential: credential,
    };
    writeFileSync(inventory, JSON.stringify({ mesh_server: { hosts: { a: variables } } }));
    const { stdout } = await ansible.play(inventory, "ironmesh.mesh.site", "--diff", "-v");
    expect(await server.sh("cat /var/lib/ironmesh/server/ca/root-private.pem")).toBe(
      rootPem.trim(),
    );
    const status = await server.sh(
      "IRONMESH_CONFIG=/etc/ironmesh/operator.json meshctl status 2>&1",
    );
    expect(status).not.toContain("intermediate CA");
    expect(stdout + (await server.sh("journalctl"))).not.toContain(credential);
  }
});
