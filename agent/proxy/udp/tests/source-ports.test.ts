// Tests that an app sees one source port while its flow changes between threads and processes.
import { expect, spyOn, test } from "bun:test";
import type { ContinuedFlow } from "#agent/base/net/datagrams.ts";
import { UdpPlane } from "#agent/proxy/udp/udp-plane.ts";
import { UdpMesh } from "#test/support/mesh/udp-mesh.ts";

function withFlow() {
  const mesh = new UdpMesh();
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

test("a flow takes its port from a session whose end never arrives", () => {
  const { mesh, send } = withFlow();
  mesh.lastAccepted?.pause();
  mesh.caller.handOver();
  mesh.caller = mesh.planeOf(mesh.client, mesh.atClient);
  send();
  expect([mesh.atApp.length, mesh.callers.size]).toEqual([2, 1]);
});

function threadsOf(mesh: UdpMesh, host: "client" | "server"): readonly [UdpPlane, UdpPlane] {
  const beside = (other: 0 | 1): UdpPlane => {
    const announceFlow = (flow: ContinuedFlow): void =>
      void mesh.clock.after(mesh.queryMs, () => threads[other].onContinuedElsewhere(flow));
    const config = { meshPort: 15_008, flowFile: mesh.flowFiles[host], announceFlow };
    return new UdpPlane(
      config,
      mesh[host].plane,
      host === "client" ? mesh.atClient : mesh.atServer,
    );
  };
  const threads = [beside(1), beside(0)] as const;
  return threads;
}

test("a flow keeps its port while its datagrams change between running threads", () => {
  const mesh = new UdpMesh();
  const threads = threadsOf(mesh, "client");
  for (const thread of [...threads, ...threads]) {
    mesh.caller = thread;
    mesh.send("text");
    mesh.settle(500);
  }
  expect([mesh.atClient.replies.length, mesh.callers.size]).toEqual([4, 1]);
});

test("a thread gives up a restored flow that another thread has continued before", () => {
  const { mesh, send } = withFlow();
  spyOn(mesh.client.plane.deps, "ownerOf").mockReturnValue({ uid: 1_000 });
  mesh.caller.continueFlows(0, () => undefined);
  mesh.caller.close();
  const [restoring, receiving] = threadsOf(mesh, "client");
  mesh.caller = receiving;
  send();
  restoring.continueFlows(0, () => undefined);
  send(1_000);
  expect([mesh.called.accepted, mesh.atClient.replies.length]).toEqual([1, 3]);
});

test.each(["handOver", "close", "a change of thread"] as const)(
  "a plaintext flow that could not get its client's port keeps the other one after %s",
  (how) => {
    const mesh = new UdpMesh();
    mesh.declare(undefined, undefined, "permissive");
    const [first, next] = threadsOf(mesh, "server");
    mesh.called = first;
    const callApp = spyOn(mesh.atServer, "callApp").mockImplementationOnce((call, events) =>
      mesh.atServer.callApp({ ...call, fromPort: undefined }, events),
    );
    for (let i = 0; i < 12; i++) {
      mesh.sendPlain("before");
      mesh.settle(50_000);
    }
    if (how !== "a change of thread") first[how]();
    mesh.called = next;
    mesh.sendPlain("after");
    if (how === "a change of thread") mesh.settle();
    expect([mesh.texts().at(-1), mesh.callers.size]).toEqual(["after", 1]);
    // With `fromPort`, the app's replies would bypass the agent.
    expect(callApp.mock.lastCall?.[0].fromPort).toBeUndefined();
  },
);
