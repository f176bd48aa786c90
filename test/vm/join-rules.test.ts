// Tests joins by a rule on booted machines: inside the join unit's sandbox, and by the Ansible role.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { ANSIBLE_VERSIONS, Ansible, sshVariables } from "#test/ansible/ansible.ts";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { installServer, shareRuntime } from "./support/mesh.ts";
import { enableSsh } from "./support/ssh.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const isHere = canBoot("a join by a rule", ["ansible-playbook", "ssh-keygen"]);

let hosts: Hosts;
const machines: Machine[] = [];

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  for (const name of ["c", "b"] as const)
    machines.push(await Machine.boot(name, hosts.namespaceOf(name)));
});
afterAll(async () => {
  if (hosts === undefined) return;
  for (const machine of machines) await machine.remove();
  await hosts.down();
});

test.skipIf(!isHere)(
  "an image with only an address and a hash joins at boot, and again after its removal",
  async () => {
    const [server, b] = machines as [Machine, Machine];
    await installServer(server);
    await b.sh(`ssh-keygen -q -t ed25519 -N '' -f /root/ca && ssh-keygen -A`);
    await runOrThrow(["cp", b.path("root/ca.pub"), server.path("root/ca.pub")]);
    const printed = await server.sh(
      "meshctl host rule set db --method ssh --ca-file /root/ca.pub --claim 'name=*.db.example' --max-hosts 1 2>&1",
    );
    shareRuntime(b, "/root/meshctl", "dist/meshctl");
    await b.sh(`/root/meshctl join --at-boot ${/--server .*/.exec(printed)?.[0]}`);
    await b.reboot();
    const journal = () => b.sh("journalctl -b -u ironmesh-join -o cat");
    await eventually("b lacks its evidence", async () =>
      (await journal()).includes("has no host certificate"),
    );

    await b.sh(
      "ssh-keygen -q -s /root/ca -h -I b -n b.db.example /etc/ssh/ssh_host_ed25519_key.pub",
    );
    await b.sh("meshctl host wait --timeout 2m").catch(async (cause: unknown) => {
      throw new Error(await journal(), { cause });
    });
    const state = async () => JSON.parse(await server.sh("meshctl host machine list -o json"));
    expect(await state()).toMatchObject([{ host: "db-b", state: "member" }]);

    await b.cutPower();
    await server.sh("meshctl host set db-b --remove-after 10s");
    await eventually("b is removed", async () => (await state())[0].state === "bound", 120_000);
    await b.start();
    await eventually("b returns", async () => (await state())[0].state === "member", 120_000);
    await b.sh("meshctl host wait --timeout 2m");
  },
);

test.skipIf(!isHere)(
  "the Ansible role joins by a rule, and a second run changes nothing",
  async () => {
    const { directory } = hosts;
    const a = await Machine.boot("a", hosts.namespaceOf("a"));
    machines.push(a);
    await enableSsh([a], `${directory}/key`);
    const ansible = await Ansible.install(ANSIBLE_VERSIONS[0], directory, hosts.namespaceOf("c"));
    const common = {
      ...sshVariables(`${directory}/key`),
      ansible_host: ADDRESS.a,
      mesh_binary: resolve("dist/meshctl"),
    };
    const play = async (more: object) => {
      const inventory = { mesh_server: { hosts: { a: common } }, ...more };
      writeFileSync(`${directory}/inventory.json`, JSON.stringify(inventory));
      return (await ansible.play(`${directory}/inventory.json`, "ironmesh.mesh.site")).stdout;
    };
    await play({});
    const meshctl = "IRONMESH_CONFIG=/etc/ironmesh/operator.json meshctl";
    const printed = await a.sh(`ssh-keygen -q -t ed25519 -N '' -f /root/ca
    ssh-keygen -q -s /root/ca -h -I a -n a /etc/ssh/ssh_host_ed25519_key.pub
    ${meshctl} host rule set db --method ssh --ca-file /root/ca.pub --max-hosts 1 2>&1`);
    const options = /--server .*/.exec(printed)?.[0].split(" ");
    const variables = { mesh_agent_host: "db-a", mesh_agent_attestation: options };
    const agents = { mesh_agent: { hosts: { a: variables } } };
    await play(agents);
    expect(await a.sh(`${meshctl} host machine list`)).toMatch(/db-a +member/);
    await a.sh("meshctl host wait --timeout 1m");
    expect(await play(agents)).toMatch(/changed=0 .*failed=0/);
  },
);
