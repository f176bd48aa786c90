// Tests reporting a failed connect() in metrics and the flight recorder.
import { expect, test } from "bun:test";
import { edgeKeyOf } from "#agent/api/session/recordings.ts";
import { CLIENT_ID, MeshFixture, service, VIP } from "#test/support/mesh/mesh-fixture.ts";
import { reportFailedConnect } from "./failed-connect.ts";

const CLOSED = "istio_tcp_connections_closed_total";
const from = { address: "10.0.0.1", port: 40_000 };
const uidOf = (user: string) => (user === "client" ? 1_000 : undefined);

test("a failed connect() to a service counts as a failure on its caller's edge, and is recorded", () => {
  const { client } = new MeshFixture();
  const { host } = service();
  for (const uid of [1_000, 0, undefined]) {
    const call = { from, to: { address: VIP, port: 80 }, isLocal: true, uid };
    reportFailedConnect(client.plane, call, "refused", uidOf);
  }
  const broken = { reporter: "source", destination_service: host, response_flags: "UF" };
  expect(client.count(CLOSED, broken)).toBe(3);
  expect(client.count(CLOSED, { ...broken, source_principal: CLIENT_ID })).toBe(1);
  const edge = edgeKeyOf("source", { namespace: "default", workload: "client" }, CLIENT_ID, host);
  const recall = { kind: "failures", edge, withinMs: 1_000, linesMax: 10 } as const;
  const lines = client.recorder.recall(recall, client.decisions);
  expect(lines.map((line) => JSON.parse(line))).toMatchObject([
    { protocol: "tcp", flags: "UF", transportFailure: "no endpoint listens on port 80: refused" },
  ]);
});

test("a failed connect() to an unknown address or from outside creates no edge", () => {
  const { client, server } = new MeshFixture();
  const unknown = { from, to: { address: "192.0.2.1", port: 80 }, isLocal: true };
  reportFailedConnect(client.plane, unknown, "refused", uidOf);
  const inbound = { from, to: { address: "10.0.0.2", port: 8_080 }, isLocal: false };
  reportFailedConnect(server.plane, inbound, "refused", uidOf);
  expect([client.count(CLOSED), server.count(CLOSED)]).toEqual([0, 0]);
});
