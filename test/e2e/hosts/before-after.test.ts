// Tests that declaring a service is transparent: the app sees the same client addresses as before.
// This is the part of test/vm/probes that needs no VMs. Known differences are listed in
// before-after.txt.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { addContainer, type Container } from "#test/e2e/support/container.ts";
import { counted } from "#test/e2e/support/counted.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import {
  ADDRESS,
  ADDRESS6,
  canRun,
  eventually,
  type HostName,
  type Hosts,
} from "#test/support/hosts/hosts.ts";
import { KnownDifferences } from "#test/support/hosts/known-differences.ts";

const can = await canRun("answers before and after");
const PORTS = { http: 7100, tcp: 7101, udp: 7102 } as const;
/** A port published for a container. */
const PUBLISHED = 7104;
const SECOND = "10.79.1.22";
/** A port of a root process. The agent cannot rule out that it forwards to a container. */
const OF_ROOT = 7105;
/** The shop listens on this port at the first address, and another program at the second. */
const SHARED = 7103;

const SERVICE = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: shop }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services:
    - name: shop
      ports:
        - { port: ${PORTS.http}, protocol: HTTP }
        - { port: ${PORTS.tcp}, protocol: TCP }
        - { port: ${SHARED}, protocol: TCP }
        - { port: ${PORTS.udp}, protocol: UDP }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: published }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { network: 172.17.0.0/16 }
  services: [{ name: published, ports: [{ port: ${PUBLISHED}, protocol: HTTP }] }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: of-root }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { user: root }
  services: [{ name: of-root, ports: [{ port: ${OF_ROOT}, protocol: TCP }] }]`;

const CALLERS: readonly (readonly [name: string, host: HostName, to: readonly string[]])[] = [
  ["the host itself", "b", ["127.0.0.1", "::1", ADDRESS.b, ADDRESS6.b]],
  ["a member", "a", [ADDRESS.b, ADDRESS6.b, SECOND]],
  ["an outsider", "c", [ADDRESS.b, ADDRESS6.b, SECOND]],
];
const WAYS: { readonly [way in keyof typeof PORTS]: (to: string) => string } = {
  http: (to) => `curl -s -m 5 http://${to.includes(":") ? `[${to}]` : to}:${PORTS.http}/`,
  tcp: (to) => `exec 3<>/dev/tcp/${to}/${PORTS.tcp}; timeout 5 cat <&3`,
  udp: (to) => `exec 3<>/dev/udp/${to}/${PORTS.udp}; echo >&3; timeout 4 head -n 1 <&3`,
};

async function probe(hosts: Hosts): Promise<Map<string, string>> {
  const results = new Map<string, string>();
  for (const [name, host, addresses] of CALLERS)
    for (const to of addresses)
      for (const [way, script] of Object.entries(WAYS)) {
        // The app's socket replies from the host's first address, as most do.
        if (way === "udp" && to === SECOND) continue;
        const { stdout } = await hosts.run(host, ["bash", "-c", script(to)], { uid: UID.outside });
        results.set(`${name} asks ${to} by ${way}`, stdout.trim());
      }
  for (const [name, host] of CALLERS)
    for (const [to, port, whose] of [
      [ADDRESS.b, SHARED, "two programs"],
      [SECOND, SHARED, "two programs"],
      [ADDRESS.b, OF_ROOT, "root"],
      [ADDRESS6.b, OF_ROOT, "root"],
    ] as const) {
      const { stdout } = await hosts.run(host, ["bash", "-c", readScript(to, port)], {
        uid: UID.outside,
      });
      results.set(`${name} asks ${to} by a port of ${whose}`, stdout.trim());
    }
  await probeContainers(hosts, results);
  return results;
}

const readScript = (to: string, port: number): string =>
  `exec 3<>/dev/tcp/${to}/${port}; timeout 5 cat <&3`;

async function probeContainers(hosts: Hosts, results: Map<string, string>): Promise<void> {
  const ofRoot = await container.exec("bash", "-c", readScript(ADDRESS.b, OF_ROOT));
  results.set("a container asks a port of root", ofRoot.trim());
  for (const to of ["172.17.0.1", ADDRESS.b])
    for (const way of ["http", "tcp"] as const)
      results.set(
        `a container asks ${to} by ${way}`,
        (await container.exec("bash", "-c", WAYS[way](to))).trim(),
      );
  for (const [name, host] of CALLERS) {
    const command = ["curl", "-s", "-m", "5", `http://${ADDRESS.b}:${PUBLISHED}/`];
    const { stdout } = await hosts.run(host, command, { uid: UID.outside });
    results.set(`${name} asks a container's port`, stdout.trim());
  }
}

let mesh: Mesh;
let container: Container;
let before: ReadonlyMap<string, string>;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({
    serverArgs: ["--advertise", ADDRESS6.c],
    prepare: async (hosts) => {
      await runOrThrow([
        "ip",
        "-n",
        hosts.namespaceOf("b"),
        "addr",
        "add",
        `${SECOND}/24`,
        "dev",
        "eth0",
      ]);
      container = await addContainer(hosts, "b");
      await container.publish(PUBLISHED);
      const app = await hosts.nodeProgram(
        new URL("../programs/callers-app.ts", import.meta.url).pathname,
      );
      const command = ["node", app, ...Object.values(PORTS).map(String)];
      hosts.spawn("b", command, { uid: UID.datagrams, log: "callers-app" });
      for (const [uid, address] of [
        [UID.datagrams, ADDRESS.b],
        [UID.backend, SECOND],
      ] as const) {
        const result = `require("node:net").createServer((socket) => socket.on("error", () => {}).end("${address}")).listen(${SHARED}, "${address}")`;
        hosts.spawn("b", ["node", "-e", result], { uid, log: `at-${address}` });
      }
      const echoAddressScript = `require("node:net").createServer((socket) => socket.on("error", () => {}).end(socket.remoteAddress)).listen(${OF_ROOT})`;
      hosts.spawn("b", ["node", "-e", echoAddressScript], { uid: 0, log: "of-root" });
      await eventually("the app responds", async () => {
        const query = await hosts.run("b", ["bash", "-c", WAYS.http("127.0.0.1")], { uid: 0 });
        return query.code === 0;
      });
      before = await probe(hosts);
    },
  });
  await mesh.apply(SERVICE);
});
afterAll(async () => {
  await container?.remove();
  await mesh?.down();
});

describe.skipIf(!can)("before and after a service is declared", () => {
  test("an app sees the same client addresses, except for the listed differences", async () => {
    expect([...before].filter(([, result]) => result === "")).toEqual([]);
    const path = new URL("./before-after.txt", import.meta.url).pathname;
    const differences = async () => {
      const after = await probe(mesh.hosts);
      const lines = [...before].flatMap(([query, was]) =>
        after.get(query) === was ? [] : [`${query}: ${was} -> ${after.get(query) || "nothing"}`],
      );
      return new KnownDifferences(path).at("declared", lines);
    };
    // Waits until the hosts have reported all their addresses.
    let last = await differences();
    await eventually("only the known differences remain", async () => {
      last = await differences();
      return Bun.deepEquals(last.found, last.known);
    }).catch(() => undefined);
    expect(last.found).toEqual(last.known);
  });

  test("an app sees the source address that a client bound", async () => {
    const chosen = "10.79.1.21";
    await runOrThrow([
      ...["ip", "-n", mesh.hosts.namespaceOf("a")],
      ...["addr", "add", `${chosen}/24`, "dev", "eth0"],
    ]);
    const probe = ["curl", "-s", "-m", "5", "--interface", chosen];
    const to = `telnet://${ADDRESS.b}:${PORTS.tcp}`;
    const sendScript = `const socket = require("dgram").createSocket("udp4");
      socket.on("message", (text) => process.exit(process.stdout.write(text) ? 0 : 1));
      socket.bind(0, "${chosen}", () => socket.send("x", ${PORTS.udp}, "${ADDRESS.b}"));`;
    for (const command of [
      [...probe, to],
      ["timeout", "5", "node", "-e", sendScript],
    ]) {
      const { stdout } = await mesh.hosts.run("a", command, { uid: UID.outside });
      expect(stdout.trim()).toBe(chosen);
    }
    const opened = "istio_tcp_connections_opened_total";
    await counted(1, () => mesh.metric("b", opened, "mutual_tls", "shop"));
  });

  test("1,000 connections to an app succeed although its host has only 200 local ports", async () => {
    const range = (ports: string) =>
      mesh.hosts.run("b", ["sysctl", "-qw", `net.ipv4.ip_local_port_range=${ports}`], { uid: 0 });
    await range("50000 50199");
    const outside = await mesh.remote("c", UID.outside);
    const served = await outside.run(
      async (kit, host, port) => {
        let count = 0;
        for (let round = 0; round < 50; round++) {
          const texts = Array.from({ length: 20 }, () => kit.converse({ host, port, send: "" }));
          for (const { text } of await Promise.all(texts)) if (text !== "") count++;
        }
        return count;
      },
      ADDRESS.b,
      PORTS.tcp,
    );
    await range("32768 60999");
    expect(served).toBe(1_000);
  });

  test("a host that cannot preserve client addresses uses a reserved address, and check reports it", async () => {
    const accept = (is: 0 | 1) =>
      mesh.hosts.run("b", ["sysctl", "-qw", `net.ipv4.tcp_fwmark_accept=${is}`], { uid: 0 });
    const query = async (to: string) => {
      const { stdout } = await mesh.hosts.run("c", ["bash", "-c", WAYS.tcp(to)], { uid: 0 });
      return stdout.trim();
    };
    const reserved = "240.240.255.254";
    // The agent may write sysctls on this host, so a new config version sets this one again.
    await eventually("the app sees the reserved addresses", async () => {
      await accept(0);
      const seen = [await query(ADDRESS.b), await query(ADDRESS6.b)];
      const { stdout } = await mesh.check("b");
      return seen.join() === `${reserved},2001:2::fffe` && stdout.includes(`apps see ${reserved}`);
    });
    await accept(1);
    await eventually(
      "the app sees the client's address",
      async () => (await query(ADDRESS.b)) === ADDRESS.c,
    );
  });
});
