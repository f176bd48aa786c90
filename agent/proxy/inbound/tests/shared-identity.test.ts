// Workloads with one identity share their clusters. Metrics, logs and taps must still name the workload that made each call.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { MeshFixture, service, VIP, workload } from "#test/support/mesh/mesh-fixture.ts";
import { UdpMesh } from "#test/support/mesh/udp-mesh.ts";
import { captured } from "#test/support/network/memory-datagrams.ts";

const first = workload("client");
const workloads = [first, { ...first, name: "twin", outboundPort: 14_482 }];
const TO = { address: VIP, port: 80 };
const CALLERS = [0, 1, 0, 1];

function expectBoth(mesh: MeshFixture): void {
  expect(
    mesh.client
      .records()
      .map((record) => record["workload"])
      .sort(),
  ).toEqual(["default/client", "default/client", "default/twin", "default/twin"]);
  expect(mesh.bugs).toEqual([]);
}

test.each(["http", "tcp"] as const)("%s calls are logged with their own workload", (protocol) => {
  const mesh = new MeshFixture({ accessLog: "on" });
  const ports = service().ports.map((port) => ({ ...port, protocol }));
  mesh.swapClient({ workloads, services: [service({ ports })] });
  for (const caller of CALLERS) {
    const end = new TextEnd();
    const stream = mesh.client.dialOut(TO, end, caller);
    end.attach(stream).send("GET / HTTP/1.1\r\nhost: server\r\n\r\n");
    mesh.clock.pass(1_000);
    stream.reset();
    mesh.clock.pass(1_000);
  }
  expectBoth(mesh);
});

test("UDP flows are logged with their own workload", () => {
  const mesh = new UdpMesh();
  const { services, endpoints } = mesh.client.plane.view?.snapshot ?? {
    services: [],
    endpoints: [],
  };
  mesh.swapClient({ workloads, services, endpoints });
  mesh.caller.swap();
  for (const [i, caller] of CALLERS.entries()) {
    const from = { address: "127.0.0.1", port: 5_000 + i };
    mesh.caller.takeOutbound(captured(from, TO, "a"), 14_481 + caller, caller);
  }
  mesh.settle(600_000);
  expectBoth(mesh);
});
