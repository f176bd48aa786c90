// Tests UDP flows whose endpoint's agent rejects or closes their dials.
import { expect, test } from "bun:test";
import { cluster, endpoint, SERVER_ID, service } from "#test/support/mesh/mesh-fixture.ts";
import { UdpMesh } from "#test/support/mesh/udp-mesh.ts";
import { MemoryDatagrams } from "#test/support/network/memory-datagrams.ts";

/** Adds the endpoint 10.0.0.3, whose weight gives it the client's hash. */
function addHashedEndpoint(mesh: UdpMesh): void {
  const ports = service().ports.map((port) => ({ ...port, protocol: "udp" as const }));
  mesh.swapClient({
    services: [service({ ports })],
    clusters: [
      cluster({ endpoints: [0, 1], balancer: "consistent_hash", hashBy: { is: "source_ip" } }),
    ],
    endpoints: [1, 1_000].map((weight, index) => endpoint(index, { isUdp: true, weight })),
  });
  mesh.caller.swap();
}

test("hashed flows use their previous endpoint until the host of a new one has its version", () => {
  const mesh = new UdpMesh();
  const sendFor = (rounds: number): void => {
    for (let i = 0; i < 2 * rounds; i++) {
      mesh.send("x", 1 + (i % 2));
      mesh.settle(100);
    }
  };
  const added = mesh.planeOf(mesh.server, new MemoryDatagrams(mesh.cable, "10.0.0.3"));
  let identity: string | undefined;
  mesh.fabric.host("10.0.0.3").listenMesh(15_008, {
    accept: (stream) => added.acceptMesh(stream),
    identityOf: () => identity,
  });
  sendFor(1);
  addHashedEndpoint(mesh);
  sendFor(50);
  expect([mesh.atClient.replies.length, mesh.callers.size]).toEqual([102, 2]);
  identity = SERVER_ID;
  sendFor(3);
  const atPrevious = mesh.atApp.length;
  sendFor(3);
  const atAdded = mesh.cable.sent.filter(({ path }) => path.endsWith(">10.0.0.3:8080"));
  expect([mesh.atApp.length, atAdded.length]).toEqual([atPrevious, 114 - atPrevious]);
});

test("a hashed flow does not leave an endpoint whose agent restarts", () => {
  const mesh = new UdpMesh();
  addHashedEndpoint(mesh);
  mesh.send("x");
  mesh.settle();
  expect([mesh.atApp, mesh.dropped("unreachable")]).toEqual([[], 1]);
});

test.each([
  [32, ["a", "b"]],
  [33, []],
])("after %d dials that old processes close, the app gets %j", (dials, texts) => {
  const mesh = new UdpMesh();
  const accept = mesh.called.acceptMesh.bind(mesh.called);
  mesh.called.acceptMesh = (stream) =>
    mesh.sessions <= dials ? stream.endWrite() : accept(stream);
  for (const text of ["a", "b"]) mesh.send(text);
  mesh.settle(2_000);
  expect([mesh.texts(), mesh.sessions]).toEqual([texts, 33]);
});
