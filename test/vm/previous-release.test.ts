// Upgrades a mesh of booted machines from the previous release's own package to this build, and
// back: by package, by canaries and by Ansible. c runs the config server, a the apps, and b their
// clients. No call may fail, and no connection may end. Each test begins with the previous release.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import {
  copyFileSync,
  existsSync,
  globSync,
  readFileSync,
  realpathSync,
  writeFileSync,
} from "node:fs";
import { VERSION } from "#agent/base/release.ts";
import { Ansible, sshVariables } from "#test/ansible/ansible.ts";
import { HELD_STREAMS, StreamHolder } from "#test/e2e/support/stream-holder.ts";
import { isSkipped } from "#test/support/base/skip.ts";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { buildPackages } from "#test/support/releases/git-builds.ts";
import { NEEDS_HISTORY, PREVIOUS } from "#test/support/releases/previous.ts";
import { callsOf } from "./support/calls.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { joinToken, RUNTIME, shareRuntime } from "./support/mesh.ts";
import { STRICT, untilOutput } from "./support/packaged-mesh.ts";
import { enableSsh } from "./support/ssh.ts";
import { testPackages } from "./support/test-packages.ts";

setDefaultTimeout(900_000);
const SUITE = "upgrades from the previous release";
const isHere =
  canBoot(SUITE, ["dpkg-deb", "rpmbuild", "ansible-playbook"]) && !isSkipped(SUITE, NEEDS_HISTORY);
const [OLD, NEW] = [PREVIOUS.version, VERSION];
const SERVER_STATE = "/var/lib/ironmesh/server";
const REVIEWS = "http://reviews:9080/";

const APP = `require("node:http").createServer((_, response) => response.end()).listen(9080);
require("node:net").createServer((socket) => socket.pipe(socket)).listen(9000);\n`;
const RESOURCES = `${STRICT}
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: reviews }
spec:
  hosts: [a]
  serviceAccount: reviews
  process: { user: reviews }
  services:
    - name: reviews
      ports:
        - { port: 9080, name: http }
        - { port: 9000, name: tcp }
        - { port: 9090, name: grpc }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: productpage }
spec: { hosts: [b], serviceAccount: productpage, process: { user: productpage } }
`;

const debs = new Map<string, string>();
let hosts: Hosts;
let a: Machine;
let b: Machine;
let c: Machine;
/** Its streams stay open from the first test to the last. */
let lasting: StreamHolder;
let holders = 0;

/** Installs the package on one machine after the other. */
async function install(version: string, ...machines: readonly Machine[]): Promise<void> {
  for (const machine of machines) {
    copyFileSync(debs.get(version) ?? "", machine.path("root/ironmesh.deb"));
    const output = await machine.sh("dpkg -i /root/ironmesh.deb 2>&1 && rm /root/ironmesh.deb");
    expect(output).not.toMatch(/upgrade failed|does not start/);
  }
}

/** The versions of the processes that systemd supervises: the agents on a and b, and the server. */
const running = (): Promise<string[]> =>
  Promise.all(
    [a, b, c].map((machine) => {
      const unit = machine === c ? "ironmesh-server" : "ironmesh-agent";
      const version = machine.sh(`/proc/$(systemctl show -P MainPID ${unit})/exe version`);
      return version.then((text) => /\d+\.\d+\.\d+/.exec(text)?.[0] ?? text);
    }),
  );

async function holdStreams(): Promise<StreamHolder> {
  const name = `holder-${++holders}`;
  const log = b.path(`var/tmp/${name}.log`);
  const streams = [
    { name: "grpc", kind: "grpc", host: "reviews", port: 9090 },
    { name: "tcp", kind: "tcp", host: "reviews", port: 9000 },
  ] as const;
  const holder = new StreamHolder(streams, b.path(`var/tmp/${name}.stop`), () =>
    existsSync(log) ? readFileSync(log, "utf8") : "",
  );
  const job = JSON.stringify({ streams, stop: `/var/tmp/${name}.stop` });
  await b.sh(
    `systemd-run -q --uid=productpage -p StandardOutput=append:/var/tmp/${name}.log ${RUNTIME} /srv/held-streams.mjs '${job}'`,
  );
  await holder.expectAlive();
  return holder;
}

/** Runs the step under traffic, with new streams beside the lasting ones. `after` is as in running(). */
async function expectUnnoticed(step: () => Promise<unknown>, after: readonly string[]) {
  const holder = await holdStreams();
  const { statuses } = await callsOf(b, REVIEWS, async () => {
    await step();
    expect(await running()).toEqual([...after]);
    await holder.expectAlive();
  });
  expect(new Set(statuses)).toEqual(new Set(["200"]));
  await holder.end();
  await lasting.expectAlive();
}

async function runCanary(): Promise<void> {
  const canary = "meshctl upgrade --canary --hosts a --stage-duration 20s --min-calls 10";
  await untilOutput(c, `${canary} --dry-run`, /a -> .*\n.*b -> /, 60_000);
  expect(await c.sh(canary)).toContain("promoted: 2 of 2 hosts");
}

beforeAll(async () => {
  if (!isHere) return;
  const released = buildPackages(PREVIOUS.commit);
  hosts = await Hosts.up();
  const built = testPackages(hosts.directory, NEW, "dist/meshctl");
  debs.set(OLD, globSync(`${released}/ironmesh_*_amd64.deb`).join());
  debs.set(NEW, `${built}/ironmesh_${NEW}_amd64.deb`);
  const boot = (name: "a" | "b" | "c") => Machine.boot(name, hosts.namespaceOf(name));
  [a, b, c] = await Promise.all([boot("a"), boot("b"), boot("c")]);
  await Promise.all([a, b, c].map((machine) => install(OLD, machine)));
  const login = `https://${ADDRESS.c}:15010 --ca-sha256 $(cat ${SERVER_STATE}/ca-sha256)`;
  c.write("root/resources.yaml", RESOURCES);
  await c.sh(
    `meshctl server install && meshctl auth login ${login} <${SERVER_STATE}/operator-token`,
  );
  const peer = new URL("../e2e/programs/grpc-peer.ts", import.meta.url).pathname;
  a.write("srv/app.js", APP);
  a.write("srv/grpc-peer.mjs", readFileSync(await hosts.nodeProgram(peer), "utf8"));
  b.write("srv/held-streams.mjs", readFileSync(await hosts.nodeProgram(HELD_STREAMS), "utf8"));
  for (const [machine, user] of [
    [a, "reviews"],
    [b, "productpage"],
  ] as const) {
    shareRuntime(machine, RUNTIME, realpathSync(Bun.which("node") ?? "node"));
    const token = await joinToken(c, machine.name, [user]);
    await machine.sh(`useradd -r ${user}; echo ${token} | meshctl join - --no-check`);
  }
  for (const program of ["app.js", "grpc-peer.mjs serve 9090"])
    await a.sh(`systemd-run -q --uid=reviews ${RUNTIME} /srv/${program}`);
  await c.sh("meshctl apply --now --yes --wait -f /root/resources.yaml");
  await eventually("the gRPC server starts", async () =>
    (await a.sh("ss -Hltn")).includes(":9090"),
  );
  await untilOutput(
    b,
    `runuser -u productpage -- curl -s -m 5 -w %{http_code} ${REVIEWS}`,
    /^200$/,
  );
  expect(await running()).toEqual([OLD, OLD, OLD]);
  lasting = await holdStreams();
}, 1_800_000);
afterAll(async () => {
  for (const machine of [a, b, c]) await machine?.remove();
  await hosts?.down();
});

test.skipIf(!isHere)("packages upgrade the server and the agents, and take them back", async () => {
  await expectUnnoticed(() => install(NEW, c, a, b), [NEW, NEW, NEW]);
  await expectUnnoticed(async () => {
    await a.sh("meshctl upgrade --rollback");
    expect(await running()).toEqual([OLD, NEW, NEW]);
    await install(OLD, b, a, c);
  }, [OLD, OLD, OLD]);
});

test.skipIf(!isHere)("canaries upgrade the agents, and take them back", async () => {
  for (const machine of [a, b]) await machine.sh("touch /etc/ironmesh/hold-upgrades");
  await expectUnnoticed(async () => {
    await install(NEW, c, a, b);
    expect(await running()).toEqual([OLD, OLD, NEW]);
    await runCanary();
  }, [NEW, NEW, NEW]);
  await expectUnnoticed(async () => {
    await install(OLD, a, b);
    await runCanary();
    await install(OLD, c);
  }, [OLD, OLD, OLD]);
});

test.skipIf(!isHere)(
  "Ansible upgrades the mesh, and changes an option without a restart",
  async () => {
    const [key, inventory] = [`${hosts.directory}/key`, `${hosts.directory}/inventory.json`];
    await enableSsh([a, b, c], key);
    const ansible = await Ansible.install("newest", hosts.directory, hosts.namespaceOf("c"));
    const vars = {
      ...sshVariables(key),
      mesh_package: debs.get(NEW),
      mesh_serial: 2,
      mesh_agent_options: ["metrics {{ ansible_host }}:15020"],
    };
    const group = (...names: readonly ("a" | "b" | "c")[]) => ({
      hosts: Object.fromEntries(names.map((name) => [name, { ansible_host: ADDRESS[name] }])),
    });
    const children = { mesh_server: group("c"), mesh_agent: group("a", "b") };
    writeFileSync(inventory, JSON.stringify({ all: { vars, children } }));
    await expectUnnoticed(() => ansible.play(inventory, "ironmesh.mesh.site"), [NEW, NEW, NEW]);
    for (const name of ["a", "b"] as const)
      expect(await c.sh(`curl -s http://${ADDRESS[name]}:15020/healthz/ready`)).toBe("ready");
    await lasting.end();
  },
);
