// Tests at which addresses the agent dials a local app.
import { expect, test } from "bun:test";
import type { Protocol } from "#agent/policy/local-workload.ts";
import { MeshFixture, serverWith, VIP } from "#test/support/mesh/mesh-fixture.ts";
import { appTarget } from "./arrival.ts";

/** The host's first address. It also has a second one, to which no name resolves. */
const FIRST = "10.0.0.2";
const OTHER = "fd00::2";

function dialledFor(appAddress: string, original: string, protocol: Protocol = "tcp") {
  const { server, ...mesh } = new MeshFixture();
  expect(mesh.bugs).toEqual([]);
  const { workloads } = serverWith({ appAddress, protocol });
  const view = server.plane.view;
  const port = workloads[0]?.ports[0];
  if (view === undefined || port === undefined) throw new Error("the fixture has no port");
  const at = { workload: 0, port, service: 0 };
  const arrival = { is: "plain", address: original, port: port.appPort } as const;
  const { address, fallbackAddresses: elsewhere = [] } = appTarget({ view, at }, arrival, {
    address: "10.0.0.1",
  });
  return [address, ...elsewhere];
}

test("an app is dialled at the original address, with its virtual IP as a fallback for IPv4 only", () => {
  expect(dialledFor(FIRST, FIRST)).toEqual([FIRST, VIP]);
  expect(dialledFor(FIRST, OTHER)).toEqual([OTHER]);
});

test("an app on loopback is dialled in its caller's IP family", () => {
  expect(dialledFor("127.0.0.1", FIRST)).toEqual(["127.0.0.1", "::1", VIP]);
  expect(dialledFor("127.0.0.1", OTHER)).toEqual(["::1"]);
  expect(dialledFor("127.0.0.1", "::1")).toEqual(["::1"]);
  expect(dialledFor("127.0.0.1", OTHER, "udp")).toEqual(["127.0.0.1"]);
});
