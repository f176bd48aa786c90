// Tests that a meshctl from npm installs the config server and joins a host, on booted machines.
// On c, npm's prefix is /usr/local, where the units expect the executable. On a, it is elsewhere.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Hosts } from "#test/support/hosts/hosts.ts";
import { commitCopy, npmOrThrow } from "#test/support/releases/npm-package.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { joinToken } from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const isHere = canBoot("services from an npm installation", ["npm", "git"]);
const clone = mkdtempSync(join(tmpdir(), "im-npm-"));

let hosts: Hosts;
let a: Machine;
let c: Machine;

beforeAll(async () => {
  if (!isHere) return;
  commitCopy(clone);
  const tarball = `./${npmOrThrow(clone, "pack", "--silent")}`;
  hosts = await Hosts.up();
  a = await Machine.boot("a", hosts.namespaceOf("a"));
  c = await Machine.boot("c", hosts.namespaceOf("c"));
  npmOrThrow(clone, "install", "--global", `--prefix=${c.path("usr/local")}`, tarball);
  npmOrThrow(clone, "install", "--global", `--prefix=${a.path("root/npm")}`, tarball);
});

afterAll(async () => {
  rmSync(clone, { recursive: true });
  if (!isHere) return;
  await Promise.all([a, c].map((machine) => machine?.remove()));
  await hosts?.down();
});

test.skipIf(!isHere)("the server runs npm's own file if the prefix is /usr/local", async () => {
  const output = await c.sh("meshctl server install 2>&1");
  await c.sh(/^ +(meshctl auth login .*)$/m.exec(output)?.[1] ?? "false");
  expect(await c.sh("readlink /proc/$(systemctl show -P MainPID ironmesh-server)/exe")).toContain(
    "/usr/local/lib/node_modules/ironmesh/dist/meshctl",
  );
});

test.skipIf(!isHere)("an agent that joined from another prefix outlives that prefix", async () => {
  a.write("root/token", await joinToken(c, "a", []), 0o600);
  await a.sh("/root/npm/bin/meshctl join - </root/token");
  await a.sh("rm -r /root/npm; systemctl restart ironmesh-agent");
  expect(await a.sh("systemctl is-active ironmesh-agent")).toContain("active");
  expect(await c.sh("meshctl host list")).toMatch(/^a\s/m);
});
