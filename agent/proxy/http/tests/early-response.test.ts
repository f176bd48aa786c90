// Tests HTTP/1.1 responses that end before their request does.
import { expect, test } from "bun:test";
import { app, dial, GET, ok, settle, status } from "#test/support/http/http-conversation.ts";
import { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";

const LENGTH = `content-length: ${GET.length}`;

/** Sends a request head, which the app answers at once. Later connections get a 200. */
function start(fields = LENGTH, response = status(202)) {
  const mesh = new MeshFixture();
  const apps = app(mesh, (_end, nth) => (nth > 0 ? ok() : undefined));
  const client = dial(mesh);
  const send = (text: string) => {
    client.send(text);
    settle(mesh, 100);
  };
  send(`POST / HTTP/1.1\r\nhost: a\r\n${fields}\r\n\r\n`);
  const [server] = apps;
  if (server === undefined) throw new Error("the app got no request");
  server.take();
  server.send(response);
  settle(mesh, 100);
  return { mesh, apps, client, server, send };
}

test.each([
  ["a body with a length", LENGTH, "", GET],
  ["a chunked body", "transfer-encoding: chunked", "", "3\r\nabc\r\n0\r\n\r\n"],
  ["a body after a 100", `${LENGTH}\r\nexpect: 100-continue`, "HTTP/1.1 100 Continue\r\n\r\n", GET],
])("%s follows a 202, and so does the next request", (_name, fields, interim, body) => {
  const { client, server, send } = start(fields, interim + status(202));
  expect(client.take()).toBe(interim + status(202));
  send(body.slice(0, 4));
  send(body.slice(4) + GET);
  expect(server.text).toBe(body);
  expect(client.take()).toBe(ok());
});

test.each([70_000, 300_000, 4_000_000])(
  "a slow app gets %d bytes of a client that left",
  (size) => {
    const { mesh, client, server, send } = start(`content-length: ${size}`);
    server.stream?.pause();
    send("x".repeat(size));
    client.end();
    settle(mesh, 100);
    server.stream?.resume();
    settle(mesh, 5_000);
    expect(server.text.length).toBe(size);
    expect(mesh.client.plane.openConnections).toBe(0);
  },
);

test.each([
  ["an error", LENGTH, 413],
  ["a 202 instead of a 100", `${LENGTH}\r\nexpect: 100-continue`, 202],
])("%s ends the request", (_name, fields, code) => {
  const { apps, client, send } = start(fields, status(code));
  expect(client.take()).toContain("connection: close");
  send(GET);
  expect(apps.map(({ text }) => text)).toEqual([""]);
});

test.each(["closes", "resets", "responds again"])("the body is dropped if the app %s", (action) => {
  const { mesh, apps, client, server, send } = start();
  if (action === "closes") server.end();
  else if (action === "resets") server.stream?.reset();
  else server.send(ok());
  settle(mesh, 1_500); // longer than lingerMs
  expect(client.hasEnded).toBe(true);
  send(GET);
  expect(client.text).toBe(status(202));
  expect(apps.map(({ text }) => text)).toEqual([""]);
});

test("the next request is served if the body ends soon after the app has closed", () => {
  const { mesh, apps, client, server, send } = start();
  server.end();
  settle(mesh, 100);
  send(GET + GET); // the first is the body
  settle(mesh, 5_000);
  expect(client.text).toBe(status(202) + ok());
  expect([apps.length, server.text, client.hasEnded]).toEqual([2, "", false]);
});

test.each([false, true])(
  "no other client waits behind an upload (multiplexed: %p)",
  (sharesConnections) => {
    const mesh = new MeshFixture({ sharesConnections, network: { windowBytes: 4_096 } });
    const apps = app(mesh, (end, nth) => (nth > 0 ? ok() : void end.stream?.pause()));
    const body = "~".repeat(sharesConnections ? 60_000 : 10_000);
    dial(mesh).send(`POST / HTTP/1.1\r\nhost: a\r\ncontent-length: ${body.length}\r\n\r\n${body}`);
    settle(mesh, 500);
    apps[0]?.send(status(202));
    settle(mesh, 100);
    const other = dial(mesh);
    other.send(GET);
    settle(mesh, 5_000);
    expect(other.text).toBe(ok());
    for (let i = 0; i < 100; i++) {
      apps[0]?.stream?.resume();
      settle(mesh, 10);
    }
    expect(apps[0]?.text.endsWith(body)).toBe(true);
  },
);

test("the app sees a client's close in the middle of the body", () => {
  const { mesh, client, server } = start();
  client.end();
  settle(mesh, 100);
  expect(server.hasEnded).toBe(true);
  expect(mesh.client.plane.openConnections).toBe(0);
});
