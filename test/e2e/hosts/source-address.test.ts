// Tests that an app sees the source address of each client, although agents share connections and
// the addresses of the client's host change.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { counted } from "#test/e2e/support/counted.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("source addresses");
const PORTS = { http: 7100, tcp: 7101, udp: 7102 } as const;
const ONE_WORKER_PORT = 7103;
const FIRST = ADDRESS.a;
const SECOND = "10.79.1.21";
const URLS = [`telnet://${ADDRESS.b}:${PORTS.tcp}`, `http://${ADDRESS.b}:${PORTS.http}`];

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
        - { port: ${ONE_WORKER_PORT}, protocol: HTTP }`;

let mesh: Mesh;

async function configure(command: string): Promise<void> {
  expect(await mesh.hosts.run("a", ["sh", "-ec", command], { uid: 0 })).toMatchObject({ code: 0 });
}

async function seenAt(url: string, bound?: string): Promise<string | undefined> {
  const command = ["curl", "-s", "-m", "20", ...(bound ? ["--interface", bound] : []), url];
  const { stdout } = await mesh.hosts.run("a", command, { uid: UID.outside });
  return stdout.trim().split(",")[0];
}

async function expectSeen(address: string, bound?: string): Promise<void> {
  for (const url of URLS) expect([url, await seenAt(url, bound)]).toEqual([url, address]);
}

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  const app = await mesh.hosts.nodeProgram(
    new URL("../programs/callers-app.ts", import.meta.url).pathname,
  );
  const command = ["node", app, ...Object.values(PORTS).map(String)];
  mesh.hosts.spawn("b", command, { uid: UID.datagrams, log: "callers-app" });
  await configure(`sysctl -qw net.ipv4.conf.eth0.promote_secondaries=1
    ip addr add ${SECOND}/24 dev eth0`);
  await eventually(
    "the app responds",
    async () => (await seenAt(`http://${ADDRESS.b}:${PORTS.http}`)) === FIRST,
  );
  await mesh.apply(SERVICE);
});
afterAll(() => mesh?.down());

describe.skipIf(!can)("the source address that an app sees", () => {
  test("clients that alternate between two addresses each keep their own", async () => {
    for (let round = 0; round < 3; round++) {
      await expectSeen(SECOND, SECOND);
      await expectSeen(FIRST);
    }
    const opened = "istio_tcp_connections_opened_total";
    await counted(1, () => mesh.metric("b", opened, "mutual_tls", "shop"));
  });

  test("a request to a mesh name keeps the address that its client bound", async () => {
    const url = `http://shop.default.svc.cluster.local:${PORTS.http}`;
    for (const bound of [SECOND, undefined, SECOND])
      expect(await seenAt(url, bound)).toBe(bound ?? FIRST);
  });

  test("connect() succeeds if only the bound address reaches the server", async () => {
    const rule = `OUTPUT -s ${FIRST} -d ${ADDRESS.b} -j DROP`;
    await configure(`iptables -I ${rule}`);
    await expectSeen(SECOND, SECOND);
    await configure(`iptables -D ${rule}`);
    await expectSeen(FIRST);
  });

  test("a server with one worker serves a second address while the first keeps calling", async () => {
    const script = `from http.server import *
SimpleHTTPRequestHandler.protocol_version = "HTTP/1.1"
HTTPServer(("", ${ONE_WORKER_PORT}), SimpleHTTPRequestHandler).serve_forever()`;
    mesh.hosts.spawn("b", ["/usr/bin/python3", "-c", script], {
      uid: UID.datagrams,
      log: "one-worker",
    });
    const isServed = async (bound: string) =>
      (await seenAt(`http://${ADDRESS.b}:${ONE_WORKER_PORT}/`, bound))?.startsWith("<!DOCTYPE");
    await eventually("the server responds", () => isServed(FIRST));
    let isWaiting = true;
    const second = isServed(SECOND).finally(() => {
      isWaiting = false;
    });
    while (isWaiting) expect(await isServed(FIRST)).toBe(true);
    expect(await second).toBe(true);
  });

  test("new connections follow a host that loses and regains its first address", async () => {
    await configure(`ip addr del ${FIRST}/24 dev eth0`);
    await expectSeen(SECOND, SECOND);
    await expectSeen(SECOND);
    await configure(`ip addr add ${FIRST}/24 dev eth0
      ip addr del ${SECOND}/24 dev eth0
      ip addr add ${SECOND}/24 dev eth0`);
    await expectSeen(FIRST);
    await expectSeen(SECOND, SECOND);
  });
});
