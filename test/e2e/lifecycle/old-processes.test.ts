// Tests connections across upgrades (ADR 80). Relays of gateways and containers move to the new
// process, and all other streams stay in old processes. The tests build on each other.
// IRONMESH_HOLD_SECONDS=960 holds the streams for 16 minutes, to show that no time limit ends them.

import { afterAll, beforeAll, expect, setDefaultTimeout } from "bun:test";
import { chmodSync, copyFileSync, readdirSync, readlinkSync, renameSync } from "node:fs";
import { isRunning } from "#agent/io/host-files.ts";
import type { HeldStream } from "#test/e2e/programs/held-streams.ts";
import { addContainer, type Container } from "#test/e2e/support/container.ts";
import { GATEWAY_WORKLOAD } from "#test/e2e/support/gateway-mesh.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { peerWorkload } from "#test/e2e/support/peer-servers.ts";
import { BACKEND, PEERS, UID } from "#test/e2e/support/ports.ts";
import { HELD_STREAMS, StreamHolder } from "#test/e2e/support/stream-holder.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { writeCredential } from "#test/support/gateway/credential-files.ts";
import { ADDRESS, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";
import { testCa } from "#test/support/security/test-pki.ts";

const HOLD_MS = 1_000 * Number(process.env["IRONMESH_HOLD_SECONDS"] ?? 0);
setDefaultTimeout(240_000 + HOLD_MS);
const can = await canRun("old processes");
const test = testIf(can);
const [PLAIN, SECURE, EGRESS] = [7_300, 7_301, 7_302];

const toEcho = (gateway: string, selector: string, servers: string): string => `
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: ${gateway} }
spec:
  selector: { istio: ${selector} }
  servers:${servers}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: ${gateway} }
spec:
  hosts: ["*"]
  gateways: [${gateway}]
  tcp: [{ route: [{ destination: { host: raw, port: { number: 9000 } } }] }]
---`;
const GATEWAYS = `${GATEWAY_WORKLOAD}
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: egress, labels: { istio: egressgateway } }
spec:
  hosts: [a]
  serviceAccount: edge
  process: { agent: true }
  services: [{ name: egress, ports: [{ port: ${EGRESS}, protocol: TCP }] }]
---${toEcho(
  "public",
  "ingressgateway",
  `
    - { port: { number: ${PLAIN}, name: plain, protocol: TCP }, hosts: ["*"] }
    - port: { number: ${SECURE}, name: secure, protocol: TLS }
      hosts: ["*"]
      tls: { mode: SIMPLE, credentialName: shop }`,
)}${toEcho(
  "egress",
  "egressgateway",
  `
    - { port: { number: ${EGRESS}, name: tcp, protocol: TCP }, hosts: ["*"] }`,
)}`;
const DENY_CLIENT = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: revoked }
spec:
  selector: { matchLabels: { app: backend } }
  action: DENY
  rules:
    - from: [{ source: { principals: ["*/sa/client"] } }]
      to: [{ operation: { ports: ["${BACKEND.echo}"] } }]`;

let mesh: Mesh;
let container: Container | undefined;
let holders = 0;

if (can)
  beforeAll(async () => {
    const args = ["--drain-timeout", "1s", "--shutdown-delay", "0s", "--workers", "3"];
    mesh = await Mesh.up({
      agentArgsOnA: ["--upgrade-processes-max", "2"],
      agentArgs: args,
      prepare: async (hosts) => {
        container = await addContainer(hosts, "a");
      },
    });
    const peer = await mesh.hosts.nodeProgram(
      new URL("../programs/grpc-peer.ts", import.meta.url).pathname,
    );
    mesh.hosts.spawn("b", ["node", peer, "serve", `${PEERS.grpc}`], { uid: UID.grpc, log: "grpc" });
    const credentialDir = `${mesh.stateOf("agent-a")}/credentials`;
    await writeCredential(credentialDir, "shop", await testCa(), ["shop.example.com"]);
    await mesh.meshctl("host", "grant", "add", "a", "default/edge");
    await mesh.apply(GATEWAYS + peerWorkload("calls", UID.grpc, 80, PEERS.grpc, "GRPC"));
    await eventually("the gRPC server starts", () => mesh.log("grpc").includes("serving"), 30_000);
  });
afterAll(async () => {
  await container?.remove();
  await mesh?.down();
});

async function hold(on: HostName | "container", ...streams: readonly HeldStream[]) {
  const log = `holder-${++holders}`;
  const holder = new StreamHolder(streams, `${mesh.hosts.directory}/${log}.stop`, () =>
    mesh.log(log),
  );
  const command = ["node", await mesh.hosts.nodeProgram(HELD_STREAMS), holder.job];
  const box = ["ip", "netns", "exec", `${mesh.hosts.namespaceOf("a")}-box`];
  if (on === "container") mesh.hosts.spawn("a", [...box, ...command], { uid: 0, log });
  else mesh.hosts.spawn(on, command, { uid: on === "a" ? UID.client : UID.outside, log });
  await holder.expectAlive();
  return holder;
}

/**
 * Replaces the executable as a package manager does, which deletes the file that the agents run
 * from.
 */
function install(executable: string): void {
  const path = mesh.executable;
  if (path === undefined) throw new Error("this needs dist/meshctl: run `npm run build`");
  copyFileSync(executable, `${path}.new`);
  chmodSync(`${path}.new`, 0o755);
  renameSync(`${path}.new`, path);
}

/** Returns the pid of the replaced process. */
async function upgrade(host: Member): Promise<number> {
  const { pid } = await mesh.untilServing(host);
  const { code, stderr } = await mesh.upgrade(host);
  expect(`${code} ${stderr}`).toBe("0 ");
  return pid;
}
const upgradeBoth = () => Promise.all([upgrade("a"), upgrade("b")]);
const untilEnded = (...pids: readonly number[]) =>
  eventually(`processes ${pids} exit`, () => !pids.some(isRunning), 20_000);
const oldOn = async (host: Member) => (await mesh.status(host))?.oldProcesses ?? [];
const untilOld = (host: Member, ...pids: readonly number[]) =>
  eventually(`${host} shows the old processes ${pids}`, async () => {
    return `${(await oldOn(host)).map(({ pid }) => pid)}` === `${pids}`;
  });
const loopsOf = (pid: number): number =>
  readdirSync(`/proc/${pid}/fd`).filter((fd) => linkOf(pid, fd).includes("eventpoll")).length;
function linkOf(pid: number, fd: string): string {
  try {
    return readlinkSync(`/proc/${pid}/fd/${fd}`);
  } catch {
    return ""; // closed meanwhile
  }
}

const TO_ECHO = { kind: "tcp", host: "raw", port: 9000 } as const;
const UPLOAD = { kind: "http", host: "limited", port: 80 } as const;
let [first, second] = [[0, 0], 0];
let lasting: StreamHolder[] = [];
let tunnel: StreamHolder;
let later: StreamHolder;

test("connections through a gateway and of a container move to the new processes", async () => {
  const { vip4 } = await mesh.vipOf("raw.default.mesh");
  const moving = [
    await hold("c", { name: "gateway", kind: "tcp", host: ADDRESS.a, port: PLAIN }),
    await hold("container", { name: "container", ...TO_ECHO, host: vip4 }),
  ];
  await untilEnded(...(await upgradeBoth()));
  for (const holder of moving) await holder.expectAlive();
  for (const holder of moving) await holder.end();
});

test("streams that cannot move survive repeated upgrades, in one old process per host", async () => {
  const { b: host, a: edge } = ADDRESS;
  const hbone = { kind: "hbone", host, port: BACKEND.echo, key: mesh.clientKey() } as const;
  lasting = [
    await hold(
      "a",
      { name: "grpc", kind: "grpc", host: "calls", port: 80 },
      { name: "upload", ...UPLOAD },
      { name: "second upload", ...UPLOAD },
    ),
    await hold("b", { name: "egress", kind: "tcp", host: "egress", port: EGRESS }),
    await hold("c", { name: "tls", kind: "tls", host: edge, port: SECURE }),
  ];
  tunnel = await hold("c", { name: "hbone", ...hbone });
  first = await upgradeBoth();
  install(mesh.executable ?? "");
  for (let round = 0; round < 2; round++) await untilEnded(...(await upgradeBoth()));
  await new Promise((resolve) => setTimeout(resolve, HOLD_MS));
  for (const holder of [...lasting, tunnel]) await holder.expectAlive();
  await untilOld("a", first[0] ?? 0);
  await untilOld("b", first[1] ?? 0);
  expect(readlinkSync(`/proc/${first[0]}/exe`)).toEndWith("(deleted)");
  expect((await mesh.check("a")).stdout).toContain(`pid ${first[0]} (`);
});

test("requests in old processes resume after a reset of their sessions", async () => {
  const resumed = () => mesh.metric("b", "ironmesh_connections_resumed_total");
  const before = await resumed();
  await mesh.hosts.run("a", ["ss", "-Kt", "dport = :15008"], { uid: 0 });
  await eventually("three requests resume", async () => (await resumed()) >= before + 3);
  for (const holder of lasting) await holder.expectAlive();
});

test("the serving agent counts old streams in its byte metrics and towards maxConnections", async () => {
  const bytes = () => mesh.metric("b", "istio_tcp_received_bytes_total", 'sa/client"');
  const before = await bytes();
  await eventually("the tunnel's bytes are counted", async () => (await bytes()) > before);
  expect((await mesh.curl("http://web/")).code).toBe("200");
  await expect(mesh.curl("-m", "1", "http://limited/")).rejects.toThrow("timed out");
});

test("a new policy closes a denied client's stream in an old process, and no other stream", async () => {
  await mesh.apply(DENY_CLIENT);
  await eventually("the tunnel is closed", () => tunnel.failures.length > 0);
  for (const holder of lasting) await holder.expectAlive();
  await mesh.meshctl("delete", "authorizationpolicy", "revoked", "--now", "--yes");
});

test("open streams do not block an upgrade, and an operator can stop an old process", async () => {
  later = await hold("a", { name: "later", kind: "http", host: "web", port: 80 });
  const loops = loopsOf((await mesh.untilServing("a")).pid);
  second = await upgrade("a");
  await untilOld("a", first[0] ?? 0, second);
  await eventually("a thread without connections exits", () => loopsOf(second) < loops, 20_000);
  expect((await mesh.check("a")).stdout).toContain(`can end pid ${first[0]}`);
  await untilEnded(await upgrade("a"));
  await untilOld("a", first[0] ?? 0, second);
  await later.expectAlive();
  process.kill(second, "SIGTERM");
  await untilEnded(second);
  await eventually("the client sees the connection fail", () => later.failures.length > 0);
  expect(later.failures).toHaveLength(1);
  const lost = await mesh.metric("a", "ironmesh_connections_lost_total", "old_process_ended");
  expect(lost).toBe(1);
});

test("old processes exit when their streams end, which frees their share of maxConnections", async () => {
  for (const holder of lasting) await holder.end();
  await eventually("the gRPC stream ends with status 0", () =>
    lasting[0]?.log().includes("grpc status 0\n"),
  );
  await untilEnded(...first);
  expect((await mesh.curl("http://limited/")).code).toBe("200");
  await mesh.accessOf("b", "/peer.Peer/Hold");
  for (const host of ["a", "b"] as const) {
    await untilOld(host);
    expect(await mesh.metric(host, "ironmesh_internal_errors_total")).toBe(0);
  }
});

test("old processes stop with the serving agent", async () => {
  const holder = await hold("a", { name: "last", kind: "http", host: "web", port: 80 });
  const old = await upgrade("a");
  await untilEnded(await upgrade("a"));
  await untilOld("a", old);
  await holder.expectAlive();
  process.kill((await mesh.untilServing("a")).pid, "SIGTERM");
  await untilEnded(old);
  await eventually("the client sees the connection fail", () => holder.failures.length > 0);
  expect(holder.failures).toHaveLength(1);
});
