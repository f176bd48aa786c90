// Tests that a member's control frames cannot end the session from a gateway to its backend, which
// the gateway's other clients share.
import { expect, test } from "bun:test";
import { MESH_ALPN_STREAMS, writeServerName } from "#agent/api/session/mesh-wire.ts";
import { bytesOf, concat } from "#agent/base/bytes.ts";
import { FRAME } from "#agent/protocol/mesh/mux/frame.ts";
import { serveGateway } from "#agent/proxy/gateway/gateway.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { muxFrame, openFrame } from "#test/support/network/mux-frames.ts";

const REQUEST = "GET /?delay=1000 HTTP/1.1\r\nhost: web\r\n\r\n";
const resources = (protocol: string) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: front, labels: { app: front } }
spec:
  hosts: [edge]
  serviceAccount: front
  process: { agent: true }
  services: [{ name: front, ports: [{ port: 80, protocol: ${protocol} }] }]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: front }
spec:
  selector: { app: front }
  servers: [{ port: { number: 80, name: front, protocol: ${protocol} }, hosts: ["*"] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: front }
spec:
  hosts: ["*"]
  gateways: [front]
  ${protocol.toLowerCase()}: [{ route: [{ destination: { host: web } }] }]
`;

/** Floods the gateway during another client's request, and expects that request to succeed at once. */
function expectNoHarm(type: "http" | "tcp", count: number, frameAt: (i: number) => Uint8Array) {
  const network = { latencyMs: 0, splits: false };
  const world = new GatewayMesh(resources(type.toUpperCase()), ["web"], {}, { network });
  const { client: edge, clock, fabric } = world.mesh;
  const { plane } = edge;
  edge.listenMesh();
  plane.gateways = (stream, port, member) => {
    const listenAddress = { address: undefined, port };
    if (plane.view) serveGateway(plane, plane.view, { listenAddress, member }, stream, () => {});
  };
  const other = world.dial(80);
  other?.send(REQUEST);
  const { identity = "" } =
    plane.view?.snapshot.workloads.find(({ name }) => name === "front") ?? {};
  const name = { port: 80, service: "front", workload: "front", namespace: "default" };
  const members = Array.from({ length: 16 }, () => new TextEnd());
  for (const member of members)
    fabric.host("10.0.0.9").dial(
      {
        is: "mesh",
        address: "10.0.0.1",
        port: 15008,
        as: identity.replace("front", "member"),
        serverName: writeServerName(name),
        alpn: MESH_ALPN_STREAMS,
        peers: [identity],
      },
      member,
    );
  clock.pass(100);
  for (const member of members)
    member.send(concat([openFrame(1, type), muxFrame(FRAME.data, 1, bytesOf(REQUEST))]));
  clock.pass(100);
  const flood = concat(Array.from({ length: count }, (_, i) => frameAt(i)));
  for (const member of members) member.send(flood);
  clock.pass(1_000);
  expect(world.mesh.bugs).toEqual([]);
  expect(other?.text).toStartWith("HTTP/1.1 200");
  expect(world.reached).toHaveLength(1 + members.length);
}

test("a flood of peer checks harms no other client of a gateway", () => {
  expectNoHarm("http", 3_000, () => muxFrame(FRAME.peerCheck, 1));
});

test("a flood of urgent marks harms no other client of a gateway", () => {
  const offsetAt = (i: number) => Uint8Array.of(0, 0, 0, 0, 0, 1, i >> 8, i);
  expectNoHarm("tcp", 1_500, (i) => muxFrame(FRAME.urgent, 1, offsetAt(i)));
});

test("a flood of streams that are reset at once ends no other connection of a gateway", () => {
  expectNoHarm("tcp", 1_000, (i) =>
    concat([openFrame(i + 2, "tcp"), muxFrame(FRAME.reset, i + 2)]),
  );
});
