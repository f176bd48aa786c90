// Tests UDP flows whose clients send only once, while an agent's process is replaced.
import { describe, expect, spyOn, test } from "bun:test";
import { FLOW_FILE } from "#agent/proxy/udp/flow-file/file-record.ts";
import { CLIENT_ID } from "#test/support/mesh/mesh-fixture.ts";
import { DENIED, UdpMesh } from "#test/support/mesh/udp-mesh.ts";

const FLOWS = 70;

function subscribed() {
  const mesh = new UdpMesh();
  const ownerOf = spyOn(mesh.client.plane.deps, "ownerOf").mockReturnValue({ uid: 1_000 });
  mesh.caller.continueFlows(0, () => undefined);
  for (let port = 1; port <= FLOWS; port++) mesh.send("subscribe", port);
  mesh.settle();
  const subscribers = [...mesh.callers];
  /** Returns the number of flows that receive the app's datagram. */
  const push = (): number => {
    mesh.atClient.replies.length = 0;
    for (const to of subscribers)
      mesh.cable.deliver({ path: `10.0.0.2:8080>${to}`, bytes: Uint8Array.of(1) });
    mesh.settle(100);
    return mesh.atClient.replies.length;
  };
  const start = (side: "caller" | "called"): void => {
    mesh[side] =
      side === "caller"
        ? mesh.planeOf(mesh.client, mesh.atClient)
        : mesh.planeOf(mesh.server, mesh.atServer);
    mesh[side].continueFlows(0, () => undefined);
  };
  const replace = (side: "caller" | "called", how: "handOver" | "close"): void => {
    const old = mesh[side];
    if (how === "close") old.close();
    start(side);
    if (how === "handOver") old.handOver();
  };
  return { mesh, ownerOf, push, start, replace };
}

describe.each([
  ["caller", "handOver"],
  ["caller", "close"],
  ["called", "handOver"],
  ["called", "close"],
] as const)("after the %s agent's %s, flows that only receive", (side, how) => {
  test("continue within half a second, each time, beside a flow that sends", () => {
    const { mesh, push, replace } = subscribed();
    for (let round = 0; round < 3; round++) {
      replace(side, how);
      mesh.settle(20);
      mesh.send("another flow");
      mesh.settle(50);
      const counts = Array.from({ length: 60 }, push);
      expect(counts.filter((count) => count !== FLOWS).length).toBeLessThan(5);
      expect([counts.at(-1), mesh.called.accepted]).toEqual([FLOWS, 1]);
    }
    mesh.settle(200_000);
    expect(mesh.cable.sockets.size).toBe(0);
    for (const host of [mesh.client, mesh.server])
      for (const record of host.records()) expect(record).toMatchObject({ response_flags: "-" });
  });

  test("continue at an age of 10 minutes, although the first requests are lost", () => {
    const { mesh, push, replace } = subscribed();
    for (let i = 0; i < 12; i++) {
      mesh.settle(50_000);
      push();
    }
    mesh.cable.fate = () => false;
    replace(side, how);
    mesh.settle(3_000);
    mesh.cable.fate = () => true;
    mesh.settle(3_000);
    expect(push()).toBe(FLOWS);
  });

  test.each<[string, (mesh: UdpMesh) => unknown]>([
    ["under a new denial", (mesh) => mesh.declare(DENIED)],
    [
      "as another identity",
      (mesh) => Object.assign(mesh, { nextPeer: { identity: `${CLIENT_ID}2`, peerSerial: "" } }),
    ],
    [
      "as another host",
      (mesh) =>
        Object.assign(mesh, { nextPeer: { identity: CLIENT_ID, peerSerial: "ab".repeat(16) } }),
    ],
  ])("get nothing %s", (_, change) => {
    const { mesh, push, replace } = subscribed();
    replace(side, how);
    change(mesh);
    mesh.settle(5_000);
    expect([push(), mesh.sessions]).toEqual([0, 2]);
  });
});

test.each([
  ["caller", 0],
  ["caller", 30],
  ["called", 0],
] as const)(
  "an upgrade of the %s agent with %d early datagrams keeps all ports and replies",
  (side, early) => {
    const { mesh, push, start } = subscribed();
    const old = mesh[side];
    start(side);
    for (let i = 0; i < 300; i++) {
      if (i === early) old.handOver();
      mesh.send("meanwhile", 1);
      mesh.settle(20);
    }
    expect([mesh.callers.size, mesh.atClient.replies.length]).toEqual([FLOWS, FLOWS + 300]);
    expect(push()).toBe(FLOWS);
  },
);

test("flows that only receive survive an upgrade of both agents at once", () => {
  const { mesh, push, replace } = subscribed();
  replace("called", "handOver");
  replace("caller", "handOver");
  mesh.settle(3_000);
  expect(push()).toBe(FLOWS);
});

test("flows that only receive wait for an agent whose port is closed", () => {
  const { mesh, push, replace } = subscribed();
  mesh.server.network.unlisten(15_008);
  replace("called", "close");
  mesh.settle(20_000);
  mesh.listen();
  mesh.settle(1_500);
  expect(push()).toBe(FLOWS);
});

test("flows that only receive survive a crash of the client's agent after a checkpoint", () => {
  const { mesh, push, replace } = subscribed();
  push();
  mesh.settle(15_000);
  const write = spyOn(mesh.flowFiles.client, "write").mockReturnValue(undefined);
  replace("caller", "close");
  write.mockRestore();
  mesh.settle(500);
  expect(push()).toBe(FLOWS);
});

test.each(["a closed socket", "a deleted workload", "a damaged list", "an old list"])(
  "no flow is restored from %s",
  (what) => {
    const { mesh, ownerOf, push, start } = subscribed();
    mesh.caller.close();
    if (what === "a closed socket") ownerOf.mockReturnValue(undefined);
    else if (what === "an old list") mesh.settle(481_000);
    else if (what === "a damaged list")
      mesh.flowFiles.client.write(Uint8Array.of(0), FLOW_FILE.savedFlows + 100);
    else {
      const { services = [], endpoints = [] } = mesh.client.plane.view?.snapshot ?? {};
      mesh.swapClient({ services, endpoints, workloads: [] });
    }
    start("caller");
    mesh.settle(2_000);
    expect([push(), mesh.sessions]).toEqual([0, 1]);
  },
);
