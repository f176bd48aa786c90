// Runs the commands of the pages on backup, restore, moving and the mesh secret, while a client on b
// calls an app on a. The server starts on c, returns on a fresh c, moves to a, and then to b.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { ADDRESS, ADDRESS6, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { callsOf } from "./support/calls.ts";
import { canBoot, Machine } from "./support/machine.ts";
import {
  installServer,
  joinToken,
  REVIEWS_AND_CALLER,
  RUNTIME,
  shareRuntime,
} from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const APP = "http://reviews:9080/";
const NAMES = [ADDRESS.c, ADDRESS.a, ADDRESS.b].map((ip, i) => `${ip} mesh-${i + 1}.example.com`);
const DENY = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: no-secrets }
spec: { action: DENY, rules: [{ to: [{ operation: { paths: [/secret], ports: ["9080"] } }] }] }
`;

let hosts: Hosts;
let a: Machine;
let b: Machine;
let c: Machine;
const saved = new Map<string, Buffer>();

async function boot(name: "a" | "b" | "c"): Promise<Machine> {
  const machine = await Machine.boot(name, hosts.namespaceOf(name));
  shareRuntime(machine, "root/meshctl", "dist/meshctl");
  await machine.sh(`echo '${NAMES.join("\n")}' >> /etc/hosts`);
  return machine;
}

/** Runs the page's first code block that contains `words`, with a strict umask. */
function run(machine: Machine, page: string, words: string, id = ""): Promise<string> {
  const blocks = readFileSync(`docs/operations/${page}.md`, "utf8").match(/(?<=```sh\n)[^`]+/g);
  const block = blocks?.find((one) => one.includes(words))?.replace(/\bID\b/, id) ?? "false";
  return machine.sh(`set -e; umask 077; cd /root; PATH=$PATH:/root\n${block}`);
}

function saveBackup(from: Machine): void {
  for (const name of ["mesh.backup", "backup.key", "backup.pub"])
    saved.set(name, readFileSync(from.path(`root/${name}`)));
}
function copyBackup(to: Machine): void {
  for (const [name, bytes] of saved) writeFileSync(to.path(`root/${name}`), bytes);
}

const join = async (host: Machine, account: string) =>
  host.sh(
    `useradd -r ${account}; echo ${await joinToken(c, host.name, [account])} | /root/meshctl join -`,
  );
const statusOf = (path: string): Promise<string> =>
  b.sh(`runuser -u productpage -- curl -s -m 5 -o /dev/null -w '%{http_code}' ${APP}${path} || :`);

const untilConnected = (host: Machine, ...addresses: string[]) =>
  eventually(
    `${host.name} uses ${addresses.join(" or ")}`,
    async () => {
      const { server } = JSON.parse(await host.sh("meshctl status --agent -o json || :"));
      return server.isConnected && addresses.some((address) => server.url.includes(address));
    },
    60_000,
  );

async function confirm(server: Machine, review: string, ...addresses: string[]): Promise<void> {
  await run(server, "restore", "confirm ID", /server confirm ([0-9a-f]+)/.exec(review)?.[1]);
  await run(server, "restore", "--reinstate");
  for (const host of [a, b]) await untilConnected(host, ...addresses);
  await b.sh("meshctl host renew");
}

async function withoutFailures(act: () => Promise<void>): Promise<void> {
  expect(new Set((await callsOf(b, APP, act)).statuses)).toEqual(new Set(["200"]));
  expect(await statusOf("secret")).toBe("403");
}

describe.skipIf(!canBoot("backup, restore and move", ["age"]))("a config server", () => {
  beforeAll(async () => {
    hosts = await Hosts.up();
    [a, b, c] = await Promise.all([boot("a"), boot("b"), boot("c")]);
    await installServer(c);
    await join(a, "reviews");
    await c.sh(
      `echo ${await joinToken(c, "stolen", [])} | meshctl join - --no-check --state-dir /root/stolen`,
    );
    shareRuntime(a);
    a.write("opt/app.js", `Bun.serve({ port: 9080, fetch: () => new Response("here") });`);
    await a.sh(`systemd-run -q --uid=reviews ${RUNTIME} /opt/app.js`);
  });
  afterAll(async () => {
    for (const machine of [a, b, c]) await machine?.remove();
    await hosts?.down();
  });

  test("writes a backup that age and tar read", async () => {
    for (const words of ["backup-key", "--recipient", "--dry-run"]) await run(c, "backup", words);
    const list = "age -d -i backup.key mesh.backup | tar tz";
    const names = execFileSync("sh", ["-c", list], { cwd: c.path("root"), encoding: "utf8" });
    expect(names).toContain("state/ca/mesh-secret");
    saveBackup(c);
  });

  test("returns on a fresh machine, and recovers a newer host and policy", async () => {
    await join(b, "productpage");
    await c.sh("meshctl host remove stolen --yes");
    c.write("root/mesh.yaml", `${REVIEWS_AND_CALLER}---${DENY}`);
    await c.sh("meshctl apply -f /root/mesh.yaml --wait --now --yes");
    await eventually("the app responds", async () => (await statusOf("")) === "200");
    const contexts = await c.sh("cat ~/.config/ironmesh/contexts.json");
    await withoutFailures(async () => {
      await c.remove();
      c = await boot("c");
      copyBackup(c);
      const review = await run(c, "restore", "server restore");
      expect(review).toMatch(/AuthorizationPolicy default\/no-secrets +exists only on hosts/);
      expect(review).toMatch(/host stolen +membership revoked/);
      expect(review).toMatch(/host b +joined after the backup/);
      expect(await statusOf("secret")).toBe("403");
      await c.sh(/meshctl auth login .*/.exec(review)?.[0] ?? "false");
      const second = await run(c, "restore", "--resources");
      expect(second).not.toContain("on hosts");
      c.write("root/.config/ironmesh/contexts.json", contexts, 0o600);
      expect((await c.exec("meshctl", "auth", "whoami")).stderr).toContain("a restore suspends");
      // Until the confirmation, the agents try the server's two addresses in turns.
      await confirm(c, second, ADDRESS.c, ADDRESS6.c);
    });
  });

  test("moves as planned, and hosts and an operator's context follow", () =>
    withoutFailures(async () => {
      await run(c, "restore", "printf");
      for (const host of [a, b])
        await eventually(
          "the host stores the address",
          async () =>
            (await host.sh("cat /var/lib/ironmesh/agent/servers.json || :")).includes("mesh-2"),
          30_000,
        );
      await run(c, "restore", "disable");
      saveBackup(c);
      copyBackup(a);
      const review = await run(a, "restore", "--advertise mesh-2");
      expect(review).toContain("no differences");
      await confirm(a, review, "mesh-2");
      expect(await c.sh("meshctl status >/dev/null; meshctl auth context list")).toContain(
        "mesh-2",
      );
    }));

  test("moves to an address that no host knows", async () => {
    await withoutFailures(async () => {
      await a.sh("systemctl disable -q --now ironmesh-server");
      copyBackup(b);
      await confirm(b, await run(b, "restore", "--advertise mesh-3"), "mesh-3");
      await run(c, "restore", "set-server");
      await c.sh("meshctl status");
    });
    await a.sh("systemctl restart ironmesh-agent");
    await untilConnected(a, "mesh-3");
    expect(await run(a, "restore", "reconnect")).toContain("connected");
    expect(await a.sh("meshctl check || :")).toContain("mesh-3");
    await eventually("the app responds", async () => (await statusOf("")) === "200");
  });

  test("rotates its mesh secret", () =>
    withoutFailures(async () => {
      await run(b, "root-rotation", "rotate-secret");
      for (const host of [a, b]) await untilConnected(host, "mesh-3");
      await c.sh("meshctl status");
    }));

  test("explains a backup from before a rotation of the mesh secret or the root", async () => {
    const state = "/var/lib/ironmesh/server";
    const restoreOld = async (): Promise<string> => {
      await b.sh(`systemctl stop ironmesh-server; mv ${state} /root/current`);
      return run(b, "restore", "server restore");
    };
    expect(await restoreOld()).toMatch(/host a +has evidence under another mesh secret/);
    await b.sh(`systemctl stop ironmesh-server; rm -r ${state}; mv /root/current ${state}`);
    await b.sh("systemctl start ironmesh-server; meshctl ca rotate");
    expect(await restoreOld()).toMatch(/host a +trusts another root/);
  });
});
