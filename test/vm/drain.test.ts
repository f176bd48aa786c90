// Drains and the reboot playbook on booted machines. Hosts a and b each run an app and a gateway.
// Host a also runs the config server, and b runs under Deno. Host c has the client and HAProxy.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { type ChildProcess, spawn } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { Ansible, sshVariables } from "#test/ansible/ansible.ts";
import { DENO_SCRIPT, requireDeno } from "#test/support/base/deno-script.ts";
import { ADDRESS, eventually, HOST_NAMES, Hosts } from "#test/support/hosts/hosts.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { RUNTIME, shareRuntime } from "./support/mesh.ts";
import { enableSsh } from "./support/ssh.ts";

setDefaultTimeout(900_000);
const isHere = canBoot("drains", ["ansible-playbook", "ssh-keygen", "haproxy"]);
const KINDS = ["gateway", "headless", "http", "http2", "sticky", "tcp", "udp"];

const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: web }
spec:
  hosts: [a, b]
  serviceAccount: web
  process: { user: www-data }
  services:
    - name: web
      ports:
        - { port: 8080, protocol: HTTP }
        - { port: 8081, protocol: HTTP2 }
        - { port: 8082, protocol: TCP }
        - { port: 8083, protocol: UDP }
    - { name: sticky, ports: [{ port: 8080, protocol: HTTP }] }
    - { name: peers, headless: true, ports: [{ port: 8084, protocol: HTTP }] }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, labels: { app: edge } }
spec: { hosts: [a, b], serviceAccount: edge, process: { agent: true } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: edge }
spec:
  selector: { app: edge }
  servers: [{ port: { number: 8090, name: http, protocol: HTTP }, hosts: ["*"] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: site }
spec:
  hosts: ["*"]
  gateways: [edge]
  http: [{ route: [{ destination: { host: web, port: { number: 8080 } } }], retries: { attempts: 0 } }]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: sticky }
spec: { host: sticky, trafficPolicy: { loadBalancer: { consistentHash: { httpHeaderName: x-user } } } }
`;
/** In TCP mode, a client's keep-alive connection stays with a gateway until that closes it. */
const HAPROXY = `listen site
  bind 127.0.0.1:8000
  retries 0
  option httpchk GET /healthz/ready
  default-server check port 15020 inter 2s fall 2 rise 1
  server a ${ADDRESS.a}:8090
  server b ${ADDRESS.b}:8090
`;
/** The app listens long after the agent is ready. */
const APP_UNIT = `[Service]
User=www-data
ExecStart=sh -c 'sleep 15; exec ${RUNTIME} /opt/traffic.ts app'
[Install]
WantedBy=multi-user.target
`;

let hosts: Hosts;
let ansible: Ansible;
let haproxy: ChildProcess | undefined;
let a: Machine;
let b: Machine;
let c: Machine;
const file = (name: string): string => `${hosts.directory}/${name}`;
const meshctl = (words: string) =>
  a.exec("sh", "-c", `IRONMESH_CONFIG=/etc/ironmesh/operator.json meshctl ${words}`);
const bootIds = () =>
  Promise.all([a, b].map((machine) => machine.sh("cat /proc/sys/kernel/random/boot_id")));

/** Returns the distinct `KIND RESPONSE` of the client's calls during `act`, and of 100 more. */
async function resultsDuring(act: () => Promise<unknown> = async () => {}): Promise<string[]> {
  const read = async () => (await c.sh("cat /tmp/calls")).split("\n");
  await c.sh(": > /tmp/calls");
  await act();
  const { length } = await read();
  await eventually("calls continue", async () => (await read()).length > length + 100, 60_000);
  const lines = await read();
  console.log(`${lines.length} calls, ${failuresIn(lines).length} failed`);
  return [...new Set(lines)].sort();
}
const failuresIn = (results: readonly string[]) =>
  results.filter((line) => !/^\w+ [ab]$/.test(line));

async function playReboot(...args: readonly string[]) {
  const play = ansible.tryPlay(
    file("inventory.json"),
    "ironmesh.mesh.reboot",
    "-l",
    "a,b",
    ...args,
  );
  await Promise.all([a, b].map((machine) => machine.completeRebootsDuring(play)));
  return play;
}

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  a = await Machine.boot("a", hosts.namespaceOf("a"));
  b = await Machine.boot("b", hosts.namespaceOf("b"));
  c = await Machine.boot("c", hosts.namespaceOf("c"));
  await enableSsh([a, b, c], file("key"));
  for (const machine of [a, b, c]) {
    shareRuntime(machine);
    machine.write("opt/traffic.ts", readFileSync("test/vm/support/drain-traffic.ts", "utf8"));
    machine.write("etc/systemd/system/web.service", APP_UNIT);
    if (machine !== c) await machine.sh("systemctl enable -q --now web ssh");
  }
  const deno = { mesh_agent_binary: resolve(DENO_SCRIPT), mesh_deno: requireDeno() };
  const agents = HOST_NAMES.map((name) => [
    name,
    { ansible_host: ADDRESS[name], ...(name === "b" && deno) },
  ]);
  const vars = {
    ...sshVariables(file("key")),
    mesh_binary: resolve("dist/meshctl"),
    mesh_server_options: [`advertise ${ADDRESS.a}`],
    mesh_server_resources: [file("mesh.yaml")],
    mesh_agent_service_accounts: ["default/web", "default/edge"],
    mesh_agent_options: ["metrics 0.0.0.0:15020", "shutdown-delay 0s"],
    mesh_agent_drain_seconds: 120,
  };
  const children = {
    mesh_server: { hosts: { a: {} } },
    mesh_agent: { hosts: Object.fromEntries(agents) },
  };
  writeFileSync(file("inventory.json"), JSON.stringify({ all: { vars, children } }));
  writeFileSync(file("mesh.yaml"), RESOURCES);
  writeFileSync(file("haproxy.cfg"), HAPROXY);
  ansible = await Ansible.install("debian", hosts.directory, hosts.namespaceOf("c"));
  await ansible.play(file("inventory.json"), "ironmesh.mesh.site", "-e", "mesh_serial=3");
  const command = ["netns", "exec", hosts.namespaceOf("c"), "haproxy", "-f", file("haproxy.cfg")];
  haproxy = spawn("ip", command, { stdio: "ignore" });
  await c.sh(`systemd-run -q -p Restart=always --unit=calls ${RUNTIME} /opt/traffic.ts client`);
  await eventually(
    "all calls succeed",
    async () => failuresIn(await resultsDuring()).length === 0,
    60_000,
  ).catch(async () => expect(failuresIn(await resultsDuring())).toEqual([]));
});
afterAll(async () => {
  haproxy?.kill();
  for (const machine of [a, b, c]) await machine?.remove();
  await hosts?.down();
});

test.skipIf(!isHere)(
  "a drain moves all traffic, waits for an open connection, and outlasts a reboot",
  async () => {
    await c.sh(`systemd-run -q --unit=pool bash -c 'exec cat < /dev/tcp/${ADDRESS.b}/8082'`);
    const waited = await meshctl("host drain b --timeout 10s");
    expect(waited.stderr).toContain("default/web (connections: 1, requests: 0)");
    expect(waited.code).toBe(5);
    await c.sh("systemctl stop pool");
    expect(await meshctl("host drain b --delay 0s --timeout 20s")).toMatchObject({ code: 0 });
    expect((await meshctl("host drain a")).stderr).toContain("the gateway default/edge");
    expect(await b.sh("curl -s 'http://web:8080/[1-6]'")).toBe("aaaaaa");
    for (const machine of [b, c])
      expect(await machine.sh("curl -s http://b.peers.default.mesh:8084/")).toBe("b");
    expect(await resultsDuring(() => b.reboot())).toEqual(KINDS.map((kind) => `${kind} a`));
    expect(await b.sh("meshctl host wait; curl -s 127.0.0.1:15020/healthz/ready")).toContain(
      "drained",
    );
    expect(await meshctl("status")).toMatchObject({ code: 0 });
    expect(await meshctl("host undrain b --timeout 90s")).toMatchObject({ code: 0 });
  },
);

test.skipIf(!isHere)("the playbook reboots both hosts, and no request fails", async () => {
  const before = await bootIds();
  const results = await resultsDuring(async () => {
    const { code, stdout, stderr } = await playReboot();
    expect(code, stdout + stderr).toBe(0);
  });
  expect(results).toEqual(KINDS.flatMap((kind) => [`${kind} a`, `${kind} b`]));
  expect(new Set([...before, ...(await bootIds())]).size).toBe(4);
  expect((await meshctl("host list")).stdout).not.toContain("whole host");
});

test.skipIf(!isHere)("the playbook stops at a host whose app does not start", async () => {
  const [, untouched] = await bootIds();
  writeFileSync(file("patch.yml"), "- ansible.builtin.command: systemctl disable web\n");
  const results = await resultsDuring(async () => {
    const play = await playReboot(
      "-e",
      `mesh_agent_drain_seconds=30 mesh_reboot_tasks=${file("patch.yml")}`,
    );
    expect(play.stdout).toContain("default/web does not listen on port 8080");
    expect(play.stdout).toContain("port 8083/udp");
    expect(play.code).not.toBe(0);
  });
  expect(failuresIn(results)).toEqual([]);
  expect((await bootIds())[1]).toBe(untouched);
  expect((await meshctl("host list")).stdout).toMatch(/^a .*whole host/m);
});

test.skipIf(!isHere)("a drain is rolled back if the other app stops during the wait", async () => {
  await a.sh("systemctl start web");
  expect(await meshctl("host undrain a --timeout 90s")).toMatchObject({ code: 0 });
  const draining = meshctl("host drain b --delay 15s");
  await eventually(
    "the drain is stored",
    async () => /whole host/.test((await meshctl("host list")).stdout),
    15_000,
  );
  await a.sh("systemctl stop web");
  expect(await draining).toMatchObject({ code: 1, stderr: expect.stringContaining("rolled back") });
  await eventually("b serves", async () => (await resultsDuring()).includes("http b"), 15_000);
  expect(await meshctl("host drain a --no-wait --skip-check")).toMatchObject({ code: 0 });
});

test.skipIf(!isHere)("a reboot without a drain fails requests", async () => {
  await a.sh("systemctl start web");
  expect(await meshctl("host undrain a --timeout 90s")).toMatchObject({ code: 0 });
  expect(failuresIn(await resultsDuring(() => b.reboot()))).not.toEqual([]);
});
