// Tests UDP flows whose session has fallen silent.
import { expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import { UDP_RULES_SLOT } from "#agent/base/slots.ts";
import { CLIENT_ID, cluster, endpoint, service } from "#test/support/mesh/mesh-fixture.ts";
import { DENIED, UdpMesh } from "#test/support/mesh/udp-mesh.ts";

function withFlow() {
  const mesh = new UdpMesh();
  const streams: Stream[] = [];
  const dialled: string[] = [];
  const { network } = mesh.client.plane.context.deps;
  const dial = network.dial.bind(network);
  network.dial = (target, handler) => {
    const stream = dial(target, handler);
    if (target.is !== "mesh") return stream;
    dialled.push(target.address);
    streams.push(stream);
    return stream;
  };
  const accept = mesh.called.acceptMesh.bind(mesh.called);
  mesh.called.acceptMesh = (stream) => {
    streams.push(stream);
    accept(stream);
  };
  const send = (): void => {
    mesh.send("x");
    mesh.settle();
  };
  const setSilent = (isSilent: boolean): void => {
    mesh.cable.fate = () => !isSilent;
    for (const stream of streams) Object.assign(stream, { isSilent });
  };
  send();
  return { mesh, dialled, send, setSilent, streams };
}

test("a flow keeps its source port through an outage of five minutes, and its rekey waits", () => {
  const { mesh, dialled, send, setSilent } = withFlow();
  setSilent(true);
  send();
  mesh.caller.onCertificatesRenewed(new Set([CLIENT_ID]));
  mesh.settle(300_000);
  expect(dialled).toHaveLength(1);
  setSilent(false);
  send();
  expect([mesh.atApp.length, mesh.callers.size, dialled.length]).toEqual([2, 1, 2]);
});

test("a connection that stays silent while its host responds is replaced, and flows keep their ports", () => {
  const { mesh, dialled, send, streams } = withFlow();
  for (const stream of streams) Object.assign(stream, { isSilent: true });
  mesh.fabric.silent.add("10.0.0.2:15008");
  streams[0]?.handler.onSilence?.(streams[0]);
  for (const dials of [1, 2]) {
    mesh.settle(10_000);
    mesh.fabric.silent.clear();
    send();
    expect([dialled.length, mesh.atApp.length, mesh.callers.size]).toEqual([dials, 1 + dials, 1]);
  }
});

test("a flow leaves a silent session only once another endpoint responds", () => {
  const { mesh, dialled, send, setSilent } = withFlow();
  const ports = service().ports.map((port) => ({ ...port, protocol: "udp" as const }));
  mesh.swapClient({
    services: [service({ ports })],
    clusters: [cluster({ endpoints: [0, 1] })],
    endpoints: [0, 1].map((index) => endpoint(index, { isUdp: true })),
  });
  mesh.caller.swap();
  send();
  expect(dialled).toEqual(["10.0.0.2"]);
  setSilent(true);
  mesh.fabric.silent.add("10.0.0.2:15008").add("10.0.0.3:15008");
  mesh.fabric.host("10.0.0.3").listen(15_008, () => {});
  for (let i = 0; i < 150; i++) send();
  mesh.fabric.silent.delete("10.0.0.3:15008");
  for (let i = 0; i < 10; i++) send();
  expect(dialled).toEqual(["10.0.0.2"]);
  for (let i = 0; i < 20; i++) send();
  expect(dialled).toContain("10.0.0.3");
});

test("datagrams that waited for a failed dial reach another endpoint, once and in order", () => {
  const mesh = new UdpMesh();
  const ports = service().ports.map((port) => ({ ...port, protocol: "udp" as const }));
  const indexes = [0, 1, 2, 3];
  mesh.swapClient({
    services: [service({ ports })],
    clusters: [cluster({ endpoints: indexes })],
    // Only the first host exists, and it is the least likely choice.
    endpoints: indexes.map((index) => endpoint(index, { isUdp: true, weight: 1 + 100 * index })),
  });
  mesh.caller.swap();
  for (const text of ["a", "b"]) mesh.send(text);
  mesh.settle(1_000);
  expect(mesh.client.count("ironmesh_upstream_connect_failures_total")).toBeGreaterThan(0);
  expect(mesh.atApp).toEqual(["40001 a", "40001 b"]);
});

test("a silent session ends if the peer's host refuses its datagrams", () => {
  const { mesh, dialled, send, setSilent } = withFlow();
  const dialsAfterRefusal = (): number => {
    for (const [path, events] of mesh.cable.sockets)
      if (path.startsWith("10.0.0.2:15008>")) events.onRefused();
    mesh.settle(1_000);
    send();
    return dialled.length;
  };
  expect(dialsAfterRefusal()).toBe(1);
  setSilent(true);
  expect(dialsAfterRefusal()).toBe(2);
});

test("a session is replaced if the peer knows it by an address that the client no longer has", () => {
  const { mesh, send } = withFlow();
  const oldPath = mesh.cable.sent[0]?.path;
  mesh.cable.fate = ({ path }) => path !== oldPath;
  const rekey = mesh.called.rekey.bind(mesh.called);
  mesh.called.rekey = (keys) => rekey({ ...keys, peerAddress: "10.0.0.11" });
  mesh.settle(35_000);
  send();
  mesh.settle(9_000);
  send();
  expect(mesh.atClient.replies).toHaveLength(2);
});

test("a session whose port no longer passes is replaced after a minute", () => {
  const { mesh, send } = withFlow();
  const oldPath = mesh.cable.sent[0]?.path;
  mesh.cable.fate = ({ path }) => path !== oldPath;
  for (let i = 0; i < 350; i++) send();
  expect(mesh.atClient.replies.length).toBeGreaterThan(1);
});

test("a flow keeps its source port while only UDP is lost for 40 seconds", () => {
  const { mesh, send } = withFlow();
  mesh.cable.fate = () => false;
  for (let i = 0; i < 200; i++) send();
  mesh.cable.fate = () => true;
  send();
  expect([mesh.atClient.replies.length, mesh.callers.size]).toEqual([2, 1]);
});

test("a blocked UDP port is reported after one datagram, and again when it opens", () => {
  const { mesh, send, setSilent } = withFlow();
  mesh.settle(2_000);
  setSilent(true); // an outage of the whole host says nothing about the port
  send();
  mesh.settle(10_000);
  setSilent(false);
  expect(mesh.pathReports).toEqual(["10.0.0.2:15008 open"]);
  mesh.cable.fate = () => false;
  send();
  mesh.settle(8_000);
  expect(mesh.pathReports.slice(1)).toEqual(["10.0.0.2:15008 blocked"]);
  mesh.cable.fate = () => true;
  mesh.settle(3_000);
  expect(mesh.pathReports.slice(2)).toEqual(["10.0.0.2:15008 open"]);
});

test("a flow that gets no replies causes no further connection", () => {
  const { mesh, dialled, send } = withFlow();
  mesh.declare(DENIED);
  for (let i = 0; i < 400; i++) send();
  expect([dialled.length, mesh.dropped("denied"), mesh.dropped("no_flow")]).toEqual([1, 400, 0]);
});

test("datagrams wait for the rules of a new port, because replies would leave in plaintext", () => {
  const mesh = new UdpMesh();
  mesh.send("early");
  for (const isPending of [1, 0]) {
    mesh.server.plane.context.deps.slots.write(UDP_RULES_SLOT, isPending);
    mesh.settle(500);
    expect(mesh.texts()).toEqual(isPending ? [] : ["early"]);
  }
});
