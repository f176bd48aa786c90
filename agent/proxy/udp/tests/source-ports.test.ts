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

test("a flow that gets its port after its session has retired shares it at once", () => {
  const { mesh, send } = withFlow();
  const first = mesh.caller;
  mesh.caller = mesh.planeOf(mesh.client, mesh.atClient);
  send(50);
  mesh.caller.handOver();
  first.handOver();
  mesh.settle(300);
  mesh.caller = mesh.planeOf(mesh.client, mesh.atClient);
  send();
  expect([mesh.atApp.length, mesh.callers.size]).toEqual([3, 1]);
});
