// Measures an ingress gateway: HTTPS from clients, and mTLS to the app's host. HAProxy does the
// same work, and so does Envoy if IRONMESH_ENVOY (from `test/peers/envoy`) is set. Only the gateway's CPU
// counts. The peers forward to the accepting end of the HAProxy pair.
import { chownSync, copyFileSync, mkdirSync } from "node:fs";
import { startEnvoy } from "#test/bench/envoy.ts";
import { addressOf, answers, DIRECTORY, PROXY_CORE, start, until } from "#test/bench/hosts.ts";
import { h2load, wrk } from "#test/bench/measure.ts";
import { AGENT_UID, CLIENT_UID, declare, type Mesh, meshctl } from "#test/bench/mesh.ts";
import {
  BACKEND_PORT,
  DEFAULTS,
  HEADERS,
  PEER_BACKEND_PORT,
  TLS_CLIENT,
  TLS_PORT,
  TLS_SERVER,
  write,
} from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { byCount, type Contender, httpRows, type LoadCase, type Pace } from "./load-cases.ts";

const EDGE_PORT = { ironmesh: 8451, haproxy: 8452, envoy: 8453 } as const;
const HTTP2_TLS_PORT = 8454;
const HOST = "edge.bench";

const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, labels: { istio: ingressgateway } }
spec: { hosts: [a], serviceAccount: edge, process: { agent: true } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: edge }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: ${EDGE_PORT.ironmesh}, name: https, protocol: HTTPS }
      hosts: ["*"]
      tls: { mode: SIMPLE, credentialName: bench }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: edge }
spec:
  hosts: ["*"]
  gateways: [edge]
  http: [{ route: [{ destination: { host: backend, port: { number: ${BACKEND_PORT} } } }] }]
`;

/** Installs the server certificate that all contenders present. */
function keepCredential(): void {
  const places = [`${DIRECTORY}/state-a/credentials`, `${DIRECTORY}/state-a/credentials/bench`];
  for (const place of places) {
    mkdirSync(place, { recursive: true });
    chownSync(place, AGENT_UID, AGENT_UID);
  }
  for (const part of ["crt", "key"]) {
    const kept = `${places[1]}/tls.${part}`;
    copyFileSync(`${DIRECTORY}/server.${part}`, kept);
    chownSync(kept, AGENT_UID, AGENT_UID);
  }
}

function startHaproxy(): number {
  const app = `${addressOf("b")}:${HTTP2_TLS_PORT}`;
  const accepting = write(
    "haproxy-edge-in.cfg",
    `${DEFAULTS}
frontend f
  bind ${app} ${TLS_SERVER} alpn h2${HEADERS}
  default_backend b
backend b
  server s ${addressOf("b")}:${PEER_BACKEND_PORT} pool-max-conn 1000`,
  );
  start("b", ["haproxy", "-db", "-f", accepting], { core: PROXY_CORE });
  // Streams share connections to the app's host (see test/bench/http2-peers.ts).
  const config = write(
    "haproxy-edge.cfg",
    `${DEFAULTS}
frontend f
  bind ${addressOf("a")}:${EDGE_PORT.haproxy} ssl crt ${DIRECTORY}/server.pem alpn h2,http/1.1${HEADERS}
  use_backend streams if { ssl_fc_alpn h2 }
  default_backend b
backend b
  server s ${addressOf("b")}:${TLS_PORT} ${TLS_CLIENT} pool-max-conn 1000
backend streams
  server s ${app} ${TLS_CLIENT} alpn h2 proto h2`,
  );
  return start("a", ["haproxy", "-db", "-f", config], { core: PROXY_CORE }).pid ?? 0;
}

function startEdgeEnvoy(program: string): number {
  const alpn = ["h2", "http/1.1"];
  return startEnvoy(program, "a", "edge", {
    port: EDGE_PORT.envoy,
    listenerTls: { certificate: "server", alpn },
    to: { address: addressOf("b"), port: TLS_PORT, tls: { certificate: "client" } },
  });
}

/** Makes host a a gateway. */
export async function declareEdge(mesh: Mesh): Promise<Contender> {
  keepCredential();
  meshctl("host", "grant", "add", "a", "default/edge");
  await declare("edge", RESOURCES);
  const [address, port] = [addressOf("a"), EDGE_PORT.ironmesh];
  await until("HTTPS by the edge", () => answers("a", `https://${address}:${port}/100`));
  return { name: "ironmesh", address, port, pids: [mesh.agents.a] };
}

export async function edgeCase(mesh: Mesh, pace: Pace): Promise<Row[]> {
  const address = addressOf("a");
  const contenders: Contender[] = [
    await declareEdge(mesh),
    { name: "haproxy", address, port: EDGE_PORT.haproxy, pids: [startHaproxy()] },
  ];
  const envoy = process.env["IRONMESH_ENVOY"];
  const withEnvoy: Contender[] =
    envoy === undefined
      ? []
      : [{ name: "envoy", address, port: EDGE_PORT.envoy, pids: [startEdgeEnvoy(envoy)] }];
  for (const { name, port } of [...contenders, ...withEnvoy])
    await until(`HTTPS by ${name}`, () => answers("a", `https://${address}:${port}/100`));
  const [ours] = contenders;
  const keepAlive = "edge, HTTPS, 1 KB, c64";
  return [
    ...httpRows(byCount(keepAlive, 64, "https"), contenders, pace, { must: 0.8, goal: 0.6 }),
    ...(ours === undefined || withEnvoy.length === 0
      ? []
      : httpRows(byCount(`${keepAlive}, against Envoy`, 64, "https"), [ours, ...withEnvoy], pace, {
          must: 0.5,
          goal: 0.35,
        })),
    ...httpRows(BY_H2LOAD, contenders, pace, { must: 0.8, goal: 0.6 }, {}),
    ...newRows(contenders, pace),
  ];
}

const byWrk = (name: string, headers: readonly string[]): LoadCase => ({
  name,
  load: ({ address, port }, seconds) =>
    wrk("a", CLIENT_UID, `https://${address}:${port}/1k`, {
      connections: 8,
      seconds,
      headers: [`Host: ${HOST}`, ...headers],
    }),
});

const BY_H2LOAD: LoadCase = {
  name: "edge, HTTPS, HTTP/2, 100 B, 100 streams over 8",
  load: ({ address, port }, seconds) =>
    h2load("a", CLIENT_UID, `https://${address}:${port}/100`, {
      streams: 100,
      connections: 8,
      seconds,
    }),
};

function newRows(contenders: readonly Contender[], pace: Pace): Row[] {
  const name = "edge, a new HTTPS connection for each request";
  const [cpu] = httpRows(byWrk(name, ["connection: close"]), contenders, pace, {}, {});
  const [ours, peer] = cpu?.details ?? [];
  if (cpu === undefined || ours === undefined || peer === undefined) return [];
  const speed: Row = {
    name,
    measure: "per second",
    ours: ours.perSecond,
    peer: peer.perSecond,
    ratio: ours.perSecond / peer.perSecond,
    isMoreBetter: true,
    must: 1,
    goal: 1.1,
  };
  return [speed, cpu];
}
