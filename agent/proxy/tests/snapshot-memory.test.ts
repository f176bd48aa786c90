// Tests that open connections release the snapshots before the current one. A database connection
// lasts for weeks, and a busy mesh has a new snapshot every few seconds.
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { collectWeakTargets, countAlive, SURVIVORS_MAX } from "#test/support/base/survivors.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { ok, settle } from "#test/support/http/http-conversation.ts";
import { GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import type { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";
import { UdpMesh } from "#test/support/mesh/udp-mesh.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";

const VERSIONS = 20;
const UPGRADE = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";
const WEBSOCKET = `GET / HTTP/1.1\r\nhost: server\r\n${UPGRADE}`;
const SWITCHED = `HTTP/1.1 101 Switching Protocols\r\n${UPGRADE}`;
const GET = "GET / HTTP/1.1\r\nhost: server\r\naccept-encoding: gzip\r\n\r\n";
const ENDLESS =
  "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n";
const HELLO = Uint8Array.from(helloFor("a.example"));

const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: other }
spec:
  hosts: [server-vm]
  serviceAccount: server
  process: { user: other }
  services: [{ name: other, ports: [{ port: 443, protocol: TLS }, { port: 9000 }] }]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: external }
spec:
  hosts: [db.example]
  addresses: [10.0.0.2]
  resolution: NONE
  ports: [{ number: 5432, name: tcp, protocol: TCP }]
`;
const GATEWAY = `
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers:
    - { port: { number: 80, name: http, protocol: HTTP }, hosts: ["*"] }
    - { port: { number: 81, name: tcp, protocol: TCP }, hosts: ["*"] }
    - { port: { number: 82, name: tls, protocol: TLS }, hosts: ["*"], tls: { mode: PASSTHROUGH } }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec:
  hosts: ["*"]
  gateways: [public]
  http: [{ route: [{ destination: { host: web } }] }]
  tcp: [{ route: [{ destination: { host: web } }] }]
  tls: [{ match: [{ sniHosts: [a.example] }], route: [{ destination: { host: web } }] }]
`;

/** Filters that stay attached to a request until its response ends. */
const FILTERS = ["compression", "error-page", "body-limit", "concurrency-limit"]
  .map((name) => readFileSync(`docs/examples/${name}.yaml`, "utf8"))
  .join("---\n")
  .replace("app: reviews", "app: web");

interface Scenario {
  readonly mesh: MeshFixture;
  /** Gives both hosts a new snapshot. */
  swap(): void;
  /** Opens a connection that stays open. Returns a check that it works. */
  open(index: number): () => boolean;
}

/** The app responds to the first bytes of a connection or request. */
function listen(mesh: MeshFixture, port: number, response: string): void {
  mesh.server.network.listen(port, (stream) => {
    const end = new TextEnd().attach(stream);
    end.onText = () => end.take() !== "" && end.send(response);
  });
}

function send(client: TextEnd | undefined, request: string | Uint8Array): () => boolean {
  client?.send(request);
  return () => client !== undefined && client.text !== "" && client.closed === undefined;
}

/** A real thread also receives each snapshot as a copy. */
function swapToCopies({ client, server }: MeshFixture): void {
  for (const { plane } of [client, server])
    if (plane.view !== undefined) plane.swap(structuredClone(plane.view.snapshot));
}

function inMesh(response: string, open: (mesh: DocumentMesh) => () => boolean): Scenario {
  const mesh = new DocumentMesh(RESOURCES, { sharesConnections: true });
  for (const port of [443, 5432, 7070, 8080, 9000, 9999]) listen(mesh, port, response);
  return { mesh, swap: () => swapToCopies(mesh), open: () => open(mesh) };
}

const toService = (host: string, port: number, request: string | Uint8Array, response = ok()) =>
  inMesh(response, (mesh) => send(mesh.dial(host, port), request));

function toGateway(port: number, request: string | Uint8Array, response = ok()): Scenario {
  const world = new GatewayMesh(`${GATEWAY}---\n${FILTERS}`);
  listen(world.mesh, 8080, response);
  return {
    mesh: world.mesh,
    swap: () => swapToCopies(world.mesh),
    open: () => send(world.dial(port), request),
  };
}

function http2Stream(mesh: DocumentMesh): () => boolean {
  const client = new Http2End("client");
  client.attach(mesh.open("server", 80, client));
  settle(mesh);
  client.headers(1, GET_FIELDS, true);
  return () => client.take().join().includes(":status=200");
}

function lateRequest(mesh: DocumentMesh): () => boolean {
  const client = mesh.dial("other", 9000);
  settle(mesh, 2_000);
  return send(client, "x");
}

function udpFlow(): Scenario {
  const mesh = new UdpMesh();
  return {
    mesh,
    swap: () => mesh.declare(),
    open(index) {
      mesh.send(`${index}`, 5_000 + index);
      return () => mesh.texts().includes(`${index}`);
    },
  };
}

const SCENARIOS: readonly [string, () => Scenario][] = [
  ["a TCP connection", () => toService("server", 7070, "x")],
  ["a TCP connection to an endpoint", () => toService("10.0.0.2", 7070, "x")],
  ["a TCP connection to an undeclared port", () => toService("10.0.0.2", 9999, "x")],
  ["a TCP connection to its original address", () => toService("10.0.0.2", 5432, "x")],
  ["a detected TCP connection", () => toService("other", 9000, "\0")],
  ["a TCP connection that was silent at first", () => inMesh(ok(), lateRequest)],
  ["a TLS connection", () => toService("other", 443, HELLO)],
  ["an idle HTTP connection", () => toService("server", 80, GET)],
  ["an endless HTTP response", () => toService("server", 80, GET, ENDLESS)],
  ["an HTTP/2 stream", () => inMesh(ENDLESS, http2Stream)],
  ["a WebSocket", () => toService("server", 80, WEBSOCKET, SWITCHED)],
  ["a UDP flow", udpFlow],
  ["an idle HTTP connection at a gateway", () => toGateway(80, GET)],
  ["an endless HTTP response at a gateway", () => toGateway(80, GET, ENDLESS)],
  ["a WebSocket at a gateway", () => toGateway(80, WEBSOCKET, SWITCHED)],
  ["a TCP connection at a gateway", () => toGateway(81, GET)],
  ["a TLS connection at a gateway", () => toGateway(82, HELLO, "x")],
];

/** Opens a connection under each snapshot. */
function openUnderEach({ mesh, swap, open }: Scenario) {
  const snapshots = { client: [] as WeakRef<object>[], server: [] as WeakRef<object>[] };
  const checks = Array.from({ length: VERSIONS }, (_, index) => {
    const check = open(index);
    settle(mesh);
    for (const host of ["client", "server"] as const)
      snapshots[host].push(new WeakRef(mesh[host].plane.view?.snapshot ?? {}));
    swap();
    return check;
  });
  return { mesh, snapshots, checks };
}

/** Opens a connection under only the first snapshot. */
function openUnderFirst({ mesh, swap, open }: Scenario) {
  const isWorking = open(0);
  settle(mesh);
  const references = Array.from({ length: VERSIONS }, () => {
    swap();
    const endpoints = mesh.client.plane.view?.snapshot.endpoints ?? [];
    return endpoints.map((endpoint) => new WeakRef(endpoint));
  });
  return { mesh, endpoints: references.slice(0, -1).flat(), isWorking };
}

// All scenarios share one full collection, which is slow. The runs hold their meshes beyond it.
test("every kind of connection releases the snapshot under which it opened", async () => {
  const runs = SCENARIOS.map(([name, create]) => ({ name, ...openUnderEach(create()) }));
  await collectWeakTargets();
  for (const { name, snapshots, checks } of runs) {
    expect(
      checks.filter((isWorking) => !isWorking()),
      name,
    ).toBeEmpty();
    for (const [host, references] of Object.entries(snapshots))
      expect(countAlive(references), `${name}, ${host}`).toBeLessThanOrEqual(SURVIVORS_MAX);
  }
});

test("every kind of connection releases the endpoints of later snapshots", async () => {
  const runs = SCENARIOS.map(([name, create]) => ({ name, ...openUnderFirst(create()) }));
  await collectWeakTargets();
  for (const { name, endpoints, isWorking } of runs) {
    expect(isWorking(), name).toBe(true);
    expect(countAlive(endpoints), name).toBeLessThanOrEqual(SURVIVORS_MAX);
  }
});
