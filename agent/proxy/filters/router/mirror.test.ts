// Tests request mirroring.

import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, dial, GET, ok, settle } from "#test/support/http/http-conversation.ts";
import {
  cluster,
  endpoint,
  type FixtureOptions,
  forwardRoute,
  MeshFixture,
  service,
} from "#test/support/mesh/mesh-fixture.ts";
import { mirrorOf } from "./mirror.ts";

/** Creates a mesh whose route mirrors every request to a second program that does not respond. */
function mirrored(options: FixtureOptions = {}) {
  const mesh = new MeshFixture(options);
  const second = endpoint(1, {
    address: "10.0.0.2",
    port: 9000,
    id: "10.0.0.2:9000",
    mesh: undefined,
  });
  const slots = { connections: 20, pending: 21, requests: 22, retries: 23 };
  mesh.swapClient({
    services: [service({}, [forwardRoute({ mirrors: [{ cluster: 1, percent: 100 }] })])],
    clusters: [cluster(), cluster({ name: "mirror", endpoints: [1], slots })],
    endpoints: [endpoint(0), second],
  });
  const copies: TextEnd[] = [];
  mesh.server.network.listen(9000, (stream) => copies.push(new TextEnd().attach(stream)));
  return { mesh, copies };
}
const chunk = (text: string): string => `${text.length.toString(16)}\r\n${text}\r\n`;
const CHUNKED = "POST /a HTTP/1.1\r\nhost: server\r\ntransfer-encoding: chunked\r\n\r\n";

test("a mirrored request is streamed along with the original, and its response is discarded", () => {
  const { mesh, copies } = mirrored();
  const apps = app(mesh, ({ text }) => (text.endsWith("0\r\n\r\n") ? ok() : undefined));
  const client = dial(mesh);
  client.send(`${CHUNKED}${chunk("one")}`);
  settle(mesh);
  expect(copies[0]?.text).toEndWith(chunk("one"));
  client.send(`${chunk("two")}0\r\n\r\n`);
  settle(mesh);
  expect(client.text).toBe(ok());
  const bodyOf = (end: TextEnd | undefined) => end?.text.split("\r\n\r\n").slice(1).join();
  expect(bodyOf(copies[0])).toBe(bodyOf(apps[0]) ?? "none");
  copies[0]?.send(ok("thrown away"));
  settle(mesh);
  client.send(GET);
  settle(mesh);
  expect(client.text).not.toContain("thrown");
});

test("a client that disconnects mid-request ends the mirror too", () => {
  const { mesh, copies } = mirrored();
  app(mesh, () => undefined);
  const client = dial(mesh);
  client.send(`${CHUNKED}${chunk("one")}`);
  settle(mesh);
  client.stream?.reset();
  settle(mesh);
  expect(copies[0]?.closed).toBeDefined();
  expect(mesh.client.plane.openConnections).toBe(0);
});

test("a request does not wait for an unread mirror, which is dropped and counted", () => {
  const { mesh, copies } = mirrored();
  const apps = app(mesh, ({ bytesReceived }) => (bytesReceived > 3_000_000 ? ok() : undefined));
  const client = dial(mesh);
  const bytes = 3_000_000;
  client.send(`POST /a HTTP/1.1\r\nhost: server\r\ncontent-length: ${bytes}\r\n\r\n`);
  settle(mesh);
  copies[0]?.stream?.pause();
  client.send("x".repeat(bytes));
  settle(mesh, 5_000);
  expect(apps).toHaveLength(1);
  expect(client.text).toBe(ok());
  expect(mesh.client.count("ironmesh_mirror_dropped_total")).toBe(1);
  expect(mirrorOf(mesh.client.plane).unsentBytes).toBe(0);
});

test("the caller's agent does not report mirrored requests, and does not mirror upgrades", () => {
  const { mesh, copies } = mirrored({ accessLog: "on" });
  app(mesh, () => ok());
  const client = dial(mesh);
  client.send(GET);
  settle(mesh);
  copies[0]?.send("HTTP/1.1 503 no\r\ncontent-length: 0\r\n\r\n");
  settle(mesh);
  expect(mesh.client.count("istio_requests_total")).toBe(1);
  expect(mesh.client.records()).toHaveLength(1);
  client.send("GET /ws HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n");
  settle(mesh);
  expect(copies).toHaveLength(1);
});

test("mirrors count as their caller's connections, and are dropped at the connection limit", () => {
  const { mesh, copies } = mirrored({ config: { connectionsMax: 1 } });
  app(mesh, () => ok());
  const client = dial(mesh);
  client.send(GET);
  settle(mesh);
  expect(client.text).toBe(ok());
  expect(copies).toHaveLength(0);
  expect(mesh.client.count("ironmesh_mirror_dropped_total")).toBe(1);
});
