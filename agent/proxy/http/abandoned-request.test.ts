// Tests the count of requests whose client gives up while the app is frozen.

import { expect, test } from "bun:test";
import { EdgeSummary } from "#agent/observe/metrics/edges.ts";
import { app, dial } from "#test/support/http/http-conversation.ts";
import { Hop, OK, WAYS } from "#test/support/http/one-hop.ts";
import { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";

test.each(WAYS.flatMap((way) => [2_000, 20_000].map((waitMs) => ({ way, waitMs }))))(
  "$way: a client that closes after $waitMs ms counts once, and one that waits does not",
  ({ way, waitMs }) => {
    const hop = new Hop(undefined, { way });
    const count = () =>
      hop.mesh[way === "inbound" ? "server" : "client"].count("ironmesh_requests_abandoned_total");
    hop.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n").pass(waitMs);
    expect(count()).toBe(0);
    hop.client.end();
    hop.pass(11_000);
    expect(count()).toBe(1);
  },
);

test("a response after its client has closed is no success, and no second request", () => {
  const mesh = new MeshFixture();
  const apps = app(mesh, () => undefined);
  const client = dial(mesh);
  client.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
  client.end();
  mesh.clock.pass(2_000);
  apps[0]?.send(OK);
  mesh.clock.pass(100);
  expect(client.text).toStartWith("HTTP/1.1 200");
  for (const { plane, announced: series } of [mesh.client, mesh.server]) {
    const { edges } = new EdgeSummary().take([{ memory: plane.deps.metrics.memory, series }]);
    expect(edges).toMatchObject([{ requests: 1, unanswered: 1 }]);
  }
});
