// A connection whose input waits for a time slice is not idle (docs/design/scheduler.md).
import { expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import {
  app,
  dial,
  GET,
  ok,
  responding,
  sendRequest,
  settle,
  status,
  withRoute,
} from "#test/support/http/http-conversation.ts";
import { forwardRoute, MeshFixture } from "#test/support/mesh/mesh-fixture.ts";
import type { MemoryStream } from "#test/support/network/memory-stream.ts";

/** Keeps the agent from reading what the program sends on `stream`. Returns a function that ends that. */
function delayReads(stream: Stream | undefined): () => void {
  const { peer } = stream as MemoryStream;
  peer?.pause();
  return () => peer?.resume();
}

test.each([
  ["a pooled", GET],
  ["a pinned", "GET / HTTP/1.1\r\nhost: server\r\nauthorization: NTLM alice\r\n\r\n"],
])("unread bytes on %s connection are not the next request's response", (_, request) => {
  const mesh = new MeshFixture();
  const apps = app(
    mesh,
    responding(() => ok()),
  );
  const client = dial(mesh);
  client.send(request);
  settle(mesh);
  client.take();
  const read = delayReads(apps[0]?.stream);
  apps[0]?.send(status(408));
  client.send(GET);
  settle(mesh);
  read();
  settle(mesh);
  expect(client.text).toStartWith("HTTP/1.1 200");
});

test.each([
  ["a drain", (mesh: MeshFixture) => mesh.client.plane.drain.start(), 1_500],
  ["the idle timeout", () => {}, 3_700_000],
])("%s does not close a connection whose request is unread", (_, begin, waitMs) => {
  const mesh = new MeshFixture();
  app(
    mesh,
    responding(() => ok()),
  );
  const client = dial(mesh);
  client.send(GET);
  settle(mesh);
  client.take();
  const read = delayReads(client.stream);
  client.send(GET);
  begin(mesh);
  settle(mesh, waitMs);
  read();
  settle(mesh);
  expect(client.text).toStartWith("HTTP/1.1 200");
});

test("a request's timeout waits for its own workload, although another one has set the timer", () => {
  const mesh = withRoute(forwardRoute({ timeoutMs: 800 }));
  const { wheel, scheduler } = mesh.client.plane.deps;
  const [bank, shop] = ["bank/app", "shop/app"].map((name) => scheduler.groupNamed(name));
  const order = { group: bank, hasEarlierWork: (group: unknown) => group === shop };
  Object.assign(wheel, { order });
  app(
    mesh,
    responding((nth) => (nth === 0 ? ok() : "")),
  );
  expect(sendRequest(mesh)).toBe(ok());
  order.group = shop;
  const client = dial(mesh);
  client.send(GET);
  settle(mesh);
  order.group = undefined;
  settle(mesh, 2_000);
  expect(client.text).toBe("");
  order.hasEarlierWork = () => false;
  settle(mesh);
  expect(client.text).toStartWith("HTTP/1.1 504");
});
