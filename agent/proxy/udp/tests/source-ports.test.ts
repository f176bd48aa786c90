// Tests that an app sees one source port while its flow changes between threads and processes.
import { expect, test } from "bun:test";
import { UdpMesh } from "#test/support/mesh/udp-mesh.ts";

function withFlow(mesh = new UdpMesh()) {
  const send = (ms = 200): void => {
    mesh.send("text");
    mesh.settle(ms);
  };
  send();
  return { mesh, send };
}

test("a stopping agent leaves a late session to the next process", () => {
  const { mesh, send } = withFlow();
  mesh.called.close();
  mesh.settle();
  send(1_000);
  mesh.called = mesh.planeOf(mesh.server, mesh.atServer);
  send(1_000);
  expect([mesh.called.accepted, mesh.callers.size]).toEqual([1, 1]);
});
