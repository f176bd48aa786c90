// Tests a floating address that the real keepalived moves between hosts b and d. Clients on a, b and
// d call it all the time, and the switch captures every plaintext packet.
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { chownSync, mkdirSync, writeFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import {
  ADDRESS,
  type As,
  canRun,
  enter,
  eventually,
  removeNamespace,
} from "#test/support/hosts/hosts.ts";

const can = await canRun("a floating address");
const FLOATING = "10.79.1.100";
/** One Workload on both hosts has the first two ports. Each host has its own Workload for the third. */
const PORT = { http: 7101, tcp: 7102, apart: 7103 } as const;
const [SHARED, ALL] = [[PORT.http, PORT.tcp], Object.values(PORT)];
/** No Workload declares this port, so it shows the network without the mesh. */
const BARE_PORT = 7104;
/** Prints the time, the port and the responding host of each call, or `-` for a failure. */
const CLIENT = `for (const port of [${ALL}, ${BARE_PORT}]) (async () => {
  for (;;) {
    const by = await new Promise((resolve) => http
      .get({ host: "${FLOATING}", port, agent: false, signal: AbortSignal.timeout(1000) }, (response) => resolve(response.resume().headers.by))
      .on("error", () => resolve()));
    console.log(Date.now(), port, by ?? "-");
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
})()`;
const UDP_PORT = 7100;
/** Keeps sending on one connection and in one flow, and prints the protocol of each reply. */
const OPEN_CLIENT = `const tcp = net.connect(${PORT.tcp}, "${FLOATING}").on("data", () => console.log("tcp")).on("error", () => {});
const udp = dgram.createSocket("udp4").on("message", () => console.log("udp"));
setInterval(() => { tcp.write("GET / HTTP/1.1\\r\\nhost: a\\r\\n\\r\\n"); udp.send("secret", ${UDP_PORT}, "${FLOATING}"); }, 50)`;
const UDP_APP = `const udp = dgram.createSocket("udp4", (bytes, { port, address }) => udp.send(bytes, port, address)).bind(${UDP_PORT})`;
const PROTOCOLS: Record<number, string> = { [PORT.tcp]: "TCP", [UDP_PORT]: "UDP" };
const DROP_VRRP =
  "nft 'table ip split { chain in { type filter hook input priority 0; ip protocol 112 drop; }; }'";
const ADDED = { d: "10.79.1.4", e: "10.79.1.5" } as const;
type Host = "a" | "b" | "c" | keyof typeof ADDED;

const workload = (
  name: string,
  hosts: string,
  account: string,
  uid: number,
  service: string,
  ports: readonly number[],
) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name} }
spec:
  hosts: [${hosts}]
  serviceAccount: ${account}
  process: { uid: ${uid} }
  services:
    - name: ${service}
      ports: [${ports.map((port) => `{ port: ${port}, protocol: ${PROTOCOLS[port] ?? "HTTP"} }`)}]
---`;

const mtls = (mode: string) => `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default }
spec: { mtls: { mode: ${mode} } }`;

let mesh: Mesh;
const routers = new Map<Host, ChildProcess>();
const namespaceOf = (host: Host): string => mesh.hosts.namespaceOf("a").replace(/a$/, host);
const sh = (host: Host, script: string) =>
  runOrThrow(["ip", "netns", "exec", namespaceOf(host), "sh", "-ec", script]);
const run = (host: Host, command: readonly string[], as: As) =>
  mesh.hosts.run("c", [...enter(namespaceOf(host), as), ...command], {
    uid: 0,
    input: as.input ?? "",
  });
const spawn = (host: Host, command: readonly string[], as: As, log: string) =>
  mesh.hosts.spawn("c", [...enter(namespaceOf(host), as), ...command], { uid: 0, log });

async function addHost(host: keyof typeof ADDED, account: string): Promise<void> {
  await runOrThrow(["ip", "netns", "add", namespaceOf(host)]);
  await sh(
    "c",
    `ip link add to-${host} type veth peer name eth0 netns ${namespaceOf(host)}; ip link set to-${host} master eth0 up`,
  );
  await sh(host, `ip link set lo up; ip addr add ${ADDED[host]}/24 dev eth0; ip link set eth0 up`);
  const input = await mesh.meshctl(
    "host",
    "token",
    "create",
    "--host",
    host,
    "--service-account",
    account,
  );
  const [meshctl = "", state] = [mesh.executable, mesh.stateOf(host)];
  mkdirSync(state, { mode: 0o700 });
  chownSync(state, UID.agent, UID.agent);
  const as = { uid: UID.agent, capabilities: ["net_admin", "net_raw", "net_bind_service"], input };
  expect(
    await run(host, [meshctl, "join", "-", "--no-check", "--state-dir", state], as),
  ).toMatchObject({ code: 0 });
  spawn(
    host,
    [meshctl, "agent", "--state-dir", state, "--admin-socket", `${state}/admin.sock`],
    as,
    `agent-${host}`,
  );
  await eventually(
    `agent ${host} serves`,
    async () =>
      (await run(host, [meshctl, "host", "wait", "--admin", `${state}/admin.sock`], as)).code === 0,
  );
}

/** Host b has the higher priority, so it takes the address whenever it runs. */
function startKeepalived(host: "b" | "d"): void {
  const path = `${mesh.hosts.directory}/keepalived-${host}`;
  writeFileSync(
    `${path}.conf`,
    `vrrp_instance floating {
  interface eth0
  virtual_router_id 79
  priority ${host === "b" ? 200 : 100}
  advert_int 1
  virtual_ipaddress {
    ${FLOATING}/24
  }
}
`,
  );
  const command = `keepalived --dont-fork --vrrp --log-console --no-syslog -f ${path}.conf -p ${path}.pid -r ${path}.vrrp`;
  routers.set(host, spawn(host, command.split(" "), { uid: 0 }, `keepalived-${host}`));
}

async function stopKeepalived(host: Host): Promise<void> {
  await new Promise((resolve) => routers.get(host)?.once("exit", resolve).kill("SIGTERM"));
}

/** Fixes the ARP entries of the server and the client on a. */
async function deliverTo(host: Host): Promise<void> {
  const mac = (await sh(host, "cat /sys/class/net/eth0/address")).trim();
  for (const from of ["a", "c"] as const)
    await sh(from, `ip neigh replace ${FLOATING} dev eth0 lladdr ${mac} nud permanent`);
}

const callsSince = (sinceMs: number, from: Host, port: number) =>
  [...mesh.log(`client-${from}`).matchAll(new RegExp(`^(\\d+) ${port} (.)$`, "gm"))]
    .map(([, atMs, by]) => ({ atMs: Number(atMs), by }))
    .filter(({ atMs }) => atMs >= sinceMs);

/** Prints the delay behind the undeclared port. It is not asserted, because the machine may be busy. */
async function untilServedBy(
  host: Host,
  ports: readonly number[],
  clients: readonly Host[] = ["a", "b", "d"],
): Promise<void> {
  const sinceMs = Date.now();
  const servedAt = (from: Host, port: number) =>
    eventually(
      `${host} serves ${from} on ${port}`,
      () => callsSince(sinceMs, from, port).find(({ by }) => by === host)?.atMs,
      30_000,
    );
  const delays: string[] = [];
  for (const from of clients)
    for (const port of ports)
      delays.push(
        `${from}:${port} ${(await servedAt(from, port)) - (await servedAt(from, BARE_PORT))}`,
      );
  console.log(`ms until ${host} serves: ${delays.join(", ")}`);
}

async function expectFailingCalls(): Promise<void> {
  const sinceMs = Date.now();
  for (const port of ALL) {
    await eventually("three calls end", () => callsSince(sinceMs, "a", port).length >= 3);
    expect(callsSince(sinceMs, "a", port).filter(({ by }) => by !== "-")).toEqual([]);
  }
}

/** Waits until the server has exactly these holders, and the agents have that version. */
async function untilHeldBy(...names: readonly Host[]): Promise<void> {
  type Listed = { name: string; otherAddresses?: { address: string; isHeld: boolean }[] };
  await eventually(
    `the holders are ${names}`,
    async () => {
      const hosts: Listed[] = JSON.parse(await mesh.meshctl("host", "list", "-o", "json"));
      const holders = hosts.filter((host) =>
        host.otherAddresses?.some(({ address, isHeld }) => isHeld && address === FLOATING),
      );
      return holders.map(({ name }) => name).join() === names.join();
    },
    30_000,
  );
  await mesh.apply(WORKLOADS);
}

const WORKLOADS = [
  workload("pair", "b, d", "backend", UID.versionOne, "pair", [...SHARED, UDP_PORT]),
  workload("apart-b", "b", "backend", UID.versionTwo, "apart", [PORT.apart]),
  workload("apart-d", "d", "backend", UID.versionTwo, "apart", [PORT.apart]),
  workload("hostile", "e", "hostile", UID.versionOne, "hostile", ALL),
].join("");

describe.skipIf(!can)("a floating address", () => {
  beforeAll(async () => {
    mesh = await Mesh.up();
    await Promise.all([addHost("d", "default/backend"), addHost("e", "default/hostile")]);
    for (const host of ["b", "d", "e"] as const) {
      const app = `for (const port of [${ALL}, ${BARE_PORT}]) http.createServer((_, response) => response.setHeader("by", "${host}").end()).listen(port)`;
      spawn(host, ["node", "-e", `${app}; ${UDP_APP}`], { uid: UID.versionOne }, "apps");
    }
    await mesh.apply(WORKLOADS);
    startKeepalived("b");
    await untilHeldBy("b");
    startKeepalived("d");
    const filter = `dst portrange ${UDP_PORT}-${PORT.apart}`;
    spawn("c", ["tcpdump", "--immediate-mode", "-lni", "eth0", filter], { uid: 0 }, "plaintext");
    await eventually("tcpdump listens", () => mesh.log("plaintext").includes("listening on"));
    for (const host of ["a", "b", "d"] as const)
      spawn(host, ["node", "-e", CLIENT], { uid: UID.client }, `client-${host}`);
    await untilServedBy("b", ALL);
  });
  afterAll(async () => {
    for (const host of ["d", "e"] as const) removeNamespace(namespaceOf(host));
    await mesh.down();
  });

  describe("gets no plaintext", () => {
    afterEach(() => expect(mesh.log("plaintext")).not.toContain(" > "));

    test("and is served after its first move, while the server is down", async () => {
      await mesh.kill("server");
      const local = spawn("b", ["node", "-e", OPEN_CLIENT], { uid: UID.client }, "open");
      for (const protocol of ["tcp", "udp"])
        await eventually(`b's own app replies by ${protocol}`, () =>
          mesh.log("open").includes(protocol),
        );
      await stopKeepalived("b");
      await untilServedBy("d", ALL);
      local.kill();
      mesh.startServer();
      await eventually("the config server responds", () =>
        mesh.meshctl("host", "list").then(
          () => true,
          () => false,
        ),
      );
      await untilServedBy("d", ALL);
    });

    test("and a STRICT UDP port replies to local clients there and at the primary address", async () => {
      await untilHeldBy("d");
      await mesh.apply(mtls("STRICT"));
      for (const address of [FLOATING, ADDED.d]) {
        const client = OPEN_CLIENT.replaceAll(FLOATING, address);
        const local = spawn("d", ["node", "-e", client], { uid: UID.client }, address);
        await eventually(`${address} replies`, () => mesh.log(address).includes("udp"));
        local.kill();
      }
      await mesh.apply(mtls("PERMISSIVE"));
    });

    test("and is served after each move", async () => {
      await untilHeldBy("d");
      startKeepalived("b");
      await untilServedBy("b", ALL);
      await stopKeepalived("b");
      await untilServedBy("d", ALL);
    });

    test("and is served while no host is ready, as is a primary address", async () => {
      const probe = "probe: { tcpSocket: { port: 1 }, failureThreshold: 1 }";
      await mesh.apply(WORKLOADS.replaceAll("  services:", `  ${probe}\n  services:`));
      const url = `http://${(await mesh.vipOf("pair")).vip4}:${PORT.http}`;
      await eventually("all probes fail", async () => (await mesh.curl(url)).code === "503");
      for (const port of ALL)
        expect((await mesh.curl(`http://${ADDRESS.b}:${port}`)).code).toBe("200");
      startKeepalived("b");
      await untilServedBy("b", ALL);
      await stopKeepalived("b");
      await untilServedBy("d", ALL);
      await mesh.apply(WORKLOADS);
    });

    test("while no host has it", async () => {
      await stopKeepalived("d");
      await untilHeldBy();
      await expectFailingCalls();
    });

    test("and no calls, when a host of another service takes it", async () => {
      await sh("e", `ip addr add ${FLOATING}/24 dev eth0`);
      for (const host of ["a", "c"] as const) await sh(host, "ip neigh flush all");
      await untilHeldBy("e");
      await untilServedBy("e", [BARE_PORT], ["a"]);
      await expectFailingCalls();
      await sh("e", `ip addr del ${FLOATING}/24 dev eth0`);
      startKeepalived("b");
      await untilServedBy("b", ALL);
    });

    test("and is served while two hosts have it", async () => {
      await sh("d", DROP_VRRP);
      // The server reaches d at the address, while the clients follow the announcements of both.
      const mac = (await sh("d", "cat /sys/class/net/eth0/address")).trim();
      await sh("c", `ip neigh replace ${FLOATING} dev eth0 lladdr ${mac} nud permanent`);
      startKeepalived("d");
      await untilHeldBy("b", "d");
      await sh("c", `ip neigh del ${FLOATING} dev eth0`);
      const sinceMs = Date.now();
      for (const port of SHARED)
        await eventually("either host serves", () =>
          callsSince(sinceMs, "a", port).some(({ by }) => by !== "-"),
        );
      await sh("d", "nft delete table ip split");
      await untilHeldBy("b");
      await untilServedBy("b", ALL);
    });

    test("and is served after the host with the latest proof has died in a split brain", async () => {
      await stopKeepalived("b");
      await untilHeldBy("d");
      await sh("d", DROP_VRRP);
      await deliverTo("b");
      startKeepalived("b");
      await untilHeldBy("b", "d");
      await untilServedBy("b", ALL, ["a"]);
      await mesh.hosts.cut("b");
      await deliverTo("d");
      await untilServedBy("d", ALL, ["a", "d"]);
    });
  });

  test("gets plaintext on a machine without an agent once an operator forgets it", async () => {
    await stopKeepalived("d");
    await sh("c", `ip addr add ${FLOATING}/24 dev eth0`);
    await mesh.meshctl("host", "forget-address", FLOATING);
    await sh("a", "ip neigh flush nud all");
    await eventually("the switch sees plaintext", () => mesh.log("plaintext").includes(FLOATING));
  });
});
