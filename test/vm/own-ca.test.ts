// Runs the commands of docs/operations/ca.md on machines with the server's unit and user.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync, renameSync } from "node:fs";
import { eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { installServer, joinToken, shareRuntime } from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const isHere = canBoot("an operator's CA");
const CA = "/var/lib/ironmesh/server/ca";
const BLOCKS = readFileSync("docs/operations/ca.md", "utf8").match(/(?<=```sh\n)[^`]+/g) ?? [];

let hosts: Hosts;
let a: Machine;
let c: Machine;

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  [a, c] = (await Promise.all(
    (["a", "c"] as const).map((name) => Machine.boot(name, hosts.namespaceOf(name))),
  )) as [Machine, Machine];
});
afterAll(async () => {
  if (hosts === undefined) return;
  for (const machine of [a, c]) await machine?.remove();
  await hosts.down();
});

/** Runs the page's code block that contains `words`, with a strict umask. */
function runBlock(machine: Machine, words: string): Promise<string> {
  const block = BLOCKS.find((one) => one.includes(words)) ?? "false";
  return machine.sh(`set -e; exec 2>&1; umask 077; cd /root; PATH=$PATH:/root\n${block}`);
}

async function expectReloadAndJoin(server: Machine): Promise<void> {
  await eventually("the server uses the new intermediate", async () =>
    (await server.sh("journalctl -u ironmesh-server")).includes("intermediate CA replaced"),
  );
  expect(await server.sh(`stat -c '%U %a' ${CA}/* | sort -u`)).toBe("ironmesh-server 600");
  await server.sh("systemctl restart ironmesh-server");
  await server.sh(`echo ${await joinToken(server, server.name, [])} | meshctl join - 2>&1`);
}

test.skipIf(!isHere)("a server starts with an imported CA, and renews it by a CSR", async () => {
  shareRuntime(c, "root/meshctl", "dist/meshctl");
  await c.sh("echo 127.0.0.1 mesh-1.example.com >> /etc/hosts");
  const home = c.path("root");
  const issuer = opensslCa(home, opensslCa(home, undefined, { key: "RSA" }));
  renameSync(opensslCa(home, issuer), `${home}/cacerts`);
  await c.sh(/meshctl auth login .*/.exec(await runBlock(c, "ca import"))?.[0] ?? "false");
  await runBlock(c, "ca csr");
  renameSync(opensslCa(home, issuer, { csr: await c.sh("cat /root/ca.csr") }), `${home}/next`);
  await c.sh("meshctl ca import /root/next");
  await expectReloadAndJoin(c);
  expect(await c.sh(`cat ${CA}/root-private.pem`)).toBe(
    await c.sh("cat /root/cacerts/root-cert.pem"),
  );
});

test.skipIf(!isHere)("a server renews its intermediate with an offline root key", async () => {
  await installServer(a);
  await a.sh("mkdir /mnt/usb");
  await runBlock(a, "ca move-root-key");
  await runBlock(a, "ca renew");
  await expectReloadAndJoin(a);
  expect(await a.sh("stat -c '%U %a' /mnt/usb/root-key.pem")).toBe("root 600");
  const keyLine = await a.sh("sed -n 3p /mnt/usb/root-key.pem");
  expect((await a.exec("grep", "-rF", keyLine, "/var/lib/ironmesh")).code).toBe(1);
});
