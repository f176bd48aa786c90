// Runs every command of docs/guide/install.md on booted machines, as a
// newcomer would. Then tests the config server as a systemd service.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { copyFileSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WALK_THROUGH } from "#test/docs/walk-through.ts";
import { eventually, type HostName, Hosts } from "#test/support/hosts/hosts.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { slowNetwork } from "./support/mesh.ts";
import { testPackages } from "./support/test-packages.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const isHere = canBoot("first steps", ["dpkg-deb", "rpmbuild"]);
const MACHINES: Readonly<Record<string, HostName>> = { "the server": "c", vm1: "a", vm2: "b" };
const BLOCKS = WALK_THROUGH.flatMap(({ machine, commands }) =>
  (machine === "each machine" ? Object.keys(MACHINES) : [machine]).map(
    (one) => [one, commands] as const,
  ),
);

let hosts: Hosts;
let packages: string | undefined;
const machines = new Map<HostName, Machine>();
const server = (): Machine => machines.get("c") as Machine;

beforeAll(async () => {
  if (!isHere) return;
  packages = mkdtempSync(join(tmpdir(), "im-first-steps-"));
  const deb = "ironmesh_1.0_amd64.deb";
  const built = testPackages(packages, "1.0", "dist/meshctl");
  hosts = await Hosts.up();
  for (const name of Object.values(MACHINES)) {
    const machine = await Machine.boot(name, hosts.namespaceOf(name));
    machines.set(name, machine);
    copyFileSync(join(built, deb), machine.path(`root/${deb}`));
  }
});
afterAll(async () => {
  if (packages !== undefined) rmSync(packages, { recursive: true, force: true });
  if (hosts === undefined) return;
  for (const machine of machines.values()) await machine.remove();
  await hosts.down();
});

/** The output so far. The reader copies the printed login command and each host's token from it. */
const outputs: string[] = [];
function filledIn(script: string, label: string): string {
  const login =
    outputs.flatMap((text) => /^ +(meshctl auth login .*)$/m.exec(text)?.[1] ?? [])[0] ?? "";
  const tokens = outputs.flatMap((text) => text.match(/^im1\.\S+$/gm) ?? []);
  const token = tokens[label === "vm1" ? 0 : 1] ?? "";
  return script
    .replace(/^meshctl auth login .*$/m, login)
    .replace("meshctl join -", `echo ${token} | meshctl join -`);
}

test.skipIf(!isHere)("every command of the guide's first steps works", async () => {
  const outcomes: string[] = [];
  for (const [label, commands] of BLOCKS) {
    const machine = machines.get(MACHINES[label] as HostName) as Machine;
    // A newcomer types one command after the other.
    for (const command of commands) {
      const ran = await machine.exec("bash", "-c", `cd /root; ${filledIn(command, label)}`);
      expect({ command, code: ran.code, stderr: ran.stderr }).toMatchObject({ code: 0 });
      outputs.push(ran.stdout, ran.stderr);
      if (command.includes("curl ")) outcomes.push(ran.stdout);
    }
  }
  const [first, shop, other] = outcomes;
  expect(first).toContain("Redistribution");
  expect(shop).toBe(first as string);
  expect(other).toContain("why: meshctl explain ");
  const [vm1, vm2] = [machines.get("a") as Machine, machines.get("b") as Machine];
  const explain = /why: (.*)/.exec(other ?? "")?.[1] ?? "";
  expect(await vm1.sh(explain)).toContain("hello-callers");
  expect((await vm2.exec("sh", "-c", explain)).stderr).toContain("as root on vm1");
  expect(await vm2.sh("meshctl status || true")).toMatch(/^host +vm2$/m);
  expect(await server().sh("meshctl check -o json || true")).not.toContain("unit-enabled");
});

test.skipIf(!isHere)(
  "the server's service still starts after root has run the server by hand",
  async () => {
    const state = "/var/lib/ironmesh/server";
    await server().sh(
      "systemctl stop ironmesh-server; systemd-run -q --unit=by-hand meshctl server",
    );
    await eventually(
      "root's server is up",
      async () => (await server().exec("meshctl", "status")).code === 0,
    );
    await server().sh("systemctl stop by-hand");
    expect(await server().sh(`find ${state} -user root`)).not.toBe("");
    await server().sh("systemctl start ironmesh-server; meshctl status");
    expect(await server().sh(`find ${state} -user root`)).toBe("");
  },
);

test.skipIf(!isHere)(
  "a second server install changes nothing, and rejects options that it would ignore",
  async () => {
    const config = "cat /etc/ironmesh/server.conf";
    const before = await server().sh(config);
    await server().sh("meshctl server install");
    const refused = await server().exec("meshctl", "server", "install", "--advertise", "10.9.9.9");
    expect(refused.code).toBe(1);
    expect(refused.stderr).toContain("/etc/ironmesh/server.conf already exists");
    expect(await server().sh(config)).toBe(before);
  },
);

test.skipIf(!isHere)("the server is up after a boot whose network is not online yet", async () => {
  await slowNetwork(server());
  await server().reboot();
  await server().sh("meshctl status");
  expect(await server().sh("systemctl is-active network-online.target || true")).toBe("inactive");
});
