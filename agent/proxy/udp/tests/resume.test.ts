// Tests UDP flows whose session loses its connection.
import { expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import { CLIENT_ID } from "#test/support/mesh/mesh-fixture.ts";
import { UdpMesh } from "#test/support/mesh/udp-mesh.ts";

function withFlows() {
  const mesh = new UdpMesh();
  const send = (...ports: number[]): void => {
    for (const port of ports) mesh.send(String(port), port);
    mesh.settle();
  };
  const reset = (isSeenByAcceptor = true): void => {
    const stream = mesh.lastAccepted as Stream;
    const session = stream.handler as unknown as { end(): void };
    if (isSeenByAcceptor) session.end();
    else stream.close();
    mesh.settle();
  };
  send(1, 2);
  return { mesh, send, reset };
}

test.each([
  ["both ends", "the same"],
  ["both ends", "another"],
  ["the dialler", "the same"],
  ["the dialler", "another"],
])("flows keep their source ports after a reset at %s, on %s thread", (ends, thread) => {
  const { mesh, send, reset } = withFlows();
  if (thread === "another") mesh.addServerThread();
  reset(ends === "both ends");
  expect(mesh.called.accepted).toBe(ends === "both ends" ? 0 : 1);
  send(2);
  reset(ends === "both ends");
  send(2, 1);
  expect([mesh.sessions, mesh.atClient.replies.length, new Set(mesh.atApp).size]).toEqual([
    3, 5, 2,
  ]);
});

test.each([
  ["identity", { identity: `${CLIENT_ID}2`, peerSerial: "" }],
  ["host", { identity: CLIENT_ID, peerSerial: "ab".repeat(16) }],
])("another %s with a session's id neither ends it nor gets its ports", (_, peer) => {
  const { mesh, send, reset } = withFlows();
  reset(false);
  mesh.nextPeer = peer;
  send(1, 2);
  expect([mesh.called.accepted, mesh.callers.size]).toEqual([2, 4]);
});

test("a stalled main thread delays a resumed flow by 2 s, and its late message ends only the lost session", () => {
  const { mesh, send, reset } = withFlows();
  mesh.queryMs = 3_000;
  mesh.addServerThread();
  reset(false);
  send(1);
  mesh.settle(2_000);
  expect(mesh.texts()).toEqual(["1", "2", "1"]);
  mesh.settle(3_000);
  send(1, 2);
  expect([mesh.sessions, mesh.callers.size]).toEqual([2, 3]);
});

test.each([0, 20_000])(
  "a flow that only receives survives a reset and an outage of %d ms",
  (ms) => {
    const { mesh, reset } = withFlows();
    mesh.fabric.silent.add("10.0.0.2:15008");
    reset();
    mesh.settle(ms);
    mesh.fabric.silent.clear();
    mesh.settle(6_000);
    for (const client of mesh.callers)
      mesh.cable.deliver({ path: `10.0.0.2:8080>${client}`, bytes: Uint8Array.of(1) });
    mesh.settle();
    expect([mesh.sessions, mesh.atClient.replies.length]).toEqual([2, 4]);
  },
);
