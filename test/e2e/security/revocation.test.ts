// Tests revocation with real agents, on every kind of connection. The tests build on each other.

import { afterAll, beforeAll, expect, setDefaultTimeout } from "bun:test";
import type { GraphView } from "#agent/api/session/edges.ts";
import type { HeldStream } from "#test/e2e/programs/held-streams.ts";
import { DatagramMesh } from "#test/e2e/support/datagram-mesh.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { peerWorkload } from "#test/e2e/support/peer-servers.ts";
import { BACKEND, PEERS, UID } from "#test/e2e/support/ports.ts";
import { HELD_STREAMS, StreamHolder } from "#test/e2e/support/stream-holder.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";

setDefaultTimeout(240_000);
const can = await canRun("revocation");
const test = testIf(can);
const STREAMS: readonly HeldStream[] = [
  { name: "tcp", kind: "tcp", host: "raw", port: BACKEND.echo },
  { name: "http", kind: "http", host: ADDRESS.b, port: BACKEND.http },
  { name: "grpc", kind: "grpc", host: "calls", port: 80 },
];
/** Its probe fails, so local clients reach it without mTLS. */
const LOCAL_PORT = 8_777;
const LOCAL_APP = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: local }
spec:
  hosts: [a]
  serviceAccount: local
  process: { uid: ${UID.versionOne} }
  probe: { tcpSocket: { port: 1 } }
  services: [{ name: local, ports: [{ port: ${LOCAL_PORT}, protocol: TCP }] }]
---`;

let udp: DatagramMesh;
let mesh: Mesh;
let holders = 0;

if (can)
  beforeAll(async () => {
    udp = await DatagramMesh.up("nft");
    ({ mesh } = udp);
    const peer = await mesh.hosts.nodeProgram(
      new URL("../programs/grpc-peer.ts", import.meta.url).pathname,
    );
    mesh.hosts.spawn("b", ["node", peer, "serve", `${PEERS.grpc}`], { uid: UID.grpc, log: "grpc" });
    const echo = `net.createServer((s) => s.on("error", () => {}).pipe(s)).listen(${LOCAL_PORT})`;
    mesh.hosts.spawn("a", ["node", "-e", echo], { uid: UID.versionOne, log: "local" });
    await mesh.meshctl("host", "grant", "add", "a", "local");
    await mesh.apply(LOCAL_APP + peerWorkload("calls", UID.grpc, 80, PEERS.grpc, "GRPC"));
    await eventually("the gRPC server starts", () => mesh.log("grpc").includes("serving"), 30_000);
  });
afterAll(() => mesh?.down());

async function open(on: HostName, uid: number, streams: readonly HeldStream[]) {
  const log = `holder-${++holders}`;
  const holder = new StreamHolder(streams, `${mesh.hosts.directory}/${log}.stop`, () =>
    mesh.log(log),
  );
  const child = mesh.hosts.spawn(
    on,
    ["node", await mesh.hosts.nodeProgram(HELD_STREAMS), holder.job],
    { uid, log },
  );
  const untilCut = async (): Promise<void> => {
    for (const { name } of streams)
      await eventually(`${name} is cut`, () => holder.log().includes(`${name} cut`));
    child.kill();
  };
  return Object.assign(holder, { untilCut });
}

async function hold(...args: Parameters<typeof open>) {
  const holder = await open(...args);
  await holder.expectAlive();
  return holder;
}

async function expectRejected(...args: Parameters<typeof open>): Promise<void> {
  const holder = await open(...args);
  await holder.untilCut();
  expect(holder.log()).not.toContain(" echo\n");
}

const isServed = async (): Promise<boolean> =>
  (await mesh.curl(`http://${ADDRESS.b}:${BACKEND.http}/echo`).catch(() => undefined))?.code ===
  "200";

test("a withdrawn grant ends its remote and local connections, and spares the host's other identities", async () => {
  const all = [
    ...STREAMS,
    { name: "local", kind: "tcp", host: ADDRESS.a, port: LOCAL_PORT } as const,
  ];
  const [revoked, other] = await Promise.all([
    hold("a", UID.client, all),
    hold("a", UID.versionOne, all),
  ]);
  const { stderr } = await mesh.operate("host", "grant", "remove", "a", "client", "--yes");
  expect(stderr).toContain("confirmed by 2 of 2 hosts: a, b");
  expect(await isServed()).toBe(false);
  await revoked.untilCut();
  await expectRejected(
    "a",
    UID.client,
    all.filter(({ kind }) => kind === "tcp"),
  );
  await other.expectAlive();
  await other.end();
});

test("a grant that is given again works with a new certificate", async () => {
  await mesh.meshctl("host", "grant", "add", "a", "client");
  await eventually("the client is served", isServed);
});

test("--reissue ends a leaked key, and its workload continues", async () => {
  const leaked = [
    {
      name: "hbone",
      kind: "hbone",
      host: ADDRESS.b,
      port: BACKEND.echo,
      key: mesh.clientKey(),
    } as const,
  ];
  const thief = await hold("c", UID.outside, leaked);
  await mesh.meshctl("ca", "revoke", "a", "client", "--reissue");
  await thief.untilCut();
  await expectRejected("c", UID.outside, leaked);
  await eventually("the client is served", isServed);
});

test("a revoked host loses its UDP sessions, and its streams in a peer's old process", async () => {
  const held = await hold("a", UID.client, STREAMS);
  expect((await mesh.upgrade("b")).code).toBe(0);
  await held.expectAlive();
  await udp.untilEchoed(udp.client);
  await mesh.meshctl("ca", "revoke", "a");
  await held.untilCut();
  await udp.forgetSeen();
  await udp.sendToLogs(udp.client, { withinMs: 1_000 });
  expect(await udp.seenByApp()).toEqual([]);
  expect(await isServed()).toBe(false);
  expect(await mesh.metric("b", "ironmesh_mesh_refused_total", "revoked")).toBeGreaterThan(0);
  expect(await mesh.meshctl("ca", "revocations")).toMatch(/withdrawn.*reissued.*removed/s);
  await eventually(
    "no edge of the client is healthy",
    async () => {
      await isServed();
      const { edges } = JSON.parse(
        (await mesh.operate("edges", "-w", "10s", "-o", "json")).stdout,
      ) as GraphView;
      const own = edges.filter(({ id }) => id.includes("client"));
      return own.length > 0 && own.every(({ health }) => health !== "ok");
    },
    60_000,
  );
});
