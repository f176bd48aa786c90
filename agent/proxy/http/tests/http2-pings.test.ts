// HTTP/2 PINGs between clients and an app, through two agents (protocol/http2/ping-relay.ts).
import { expect, test } from "bun:test";
import { CODE, FLAG, FRAME } from "#agent/protocol/http2/frames/frame.ts";
import { frameOf, Http2End, POST_FIELDS } from "#test/support/http/http2-end.ts";
import { ServerHop } from "#test/support/http/http2-hop.ts";
import { MeshFixture, serverWorkload, VIP } from "#test/support/mesh/mesh-fixture.ts";

/** Two clients with one open stream each. The app has both on one connection, as 1 and 3. */
function openStreams() {
  const mesh = new MeshFixture({ sharesConnections: true });
  const ports = serverWorkload().ports.map((port) => ({ ...port, wireProtocol: "http2" as const }));
  mesh.swapServer({ workloads: [serverWorkload({ ports })] });
  const app = new Http2End("server");
  mesh.server.network.listen(8080, (stream) => app.attach(stream));
  const after = (ms: number, end: Http2End): string[] => {
    mesh.clock.pass(ms);
    expect(mesh.bugs).toEqual([]);
    return end.take();
  };
  const open = (id: number): Http2End => {
    const end = new Http2End("client");
    end.attach(mesh.client.dialOut({ address: VIP, port: 80 }, end)).headers(1, POST_FIELDS, false);
    after(300, app);
    app.headers(id, [[":status", "200"]], false);
    after(300, end);
    return end;
  };
  /** Returns the frames that arrive within a second. */
  const ping = (end: Http2End): string[] => {
    end.frame(FRAME.ping, 0, 0, new Uint8Array(8));
    return after(1_000, end);
  };
  return { app, client: open(1), neighbour: open(3), after, ping };
}

const freeze = ({ end }: Http2End) => end.stream?.pause();
const thaw = ({ end }: Http2End) => end.stream?.resume();

test("a client's PING waits for a frozen app, and the agents end nothing", () => {
  const { app, client, after, ping } = openStreams();
  expect(ping(client)).toEqual(["PONG"]);
  freeze(app);
  expect([...ping(client), ...after(300_000, client)]).toEqual([]);
  thaw(app);
  expect(after(60_000, client)).toEqual(["PONG"]);
});

test("an app's PING waits until one of its clients runs", () => {
  const { app, client, neighbour, after, ping } = openStreams();
  freeze(client);
  freeze(neighbour);
  expect(ping(app)).toEqual([]);
  thaw(neighbour);
  expect(after(100, app)).toEqual(["PONG"]);
});

test("the app receives no PING, and at most two SETTINGS a second", () => {
  const { app, client, neighbour, after } = openStreams();
  const replies: number[] = [];
  const send = app.frame.bind(app);
  app.frame = (kind, flags, ...rest) => {
    if (flags === FLAG.ack) replies.push(kind);
    send(kind, flags, ...rest);
  };
  const seen = Array.from({ length: 100 }, () => {
    for (const end of [client, neighbour]) end.frame(FRAME.ping, 0, 0, new Uint8Array(8));
    return after(10, client);
  });
  expect(seen.flat()).toEqual(Array(100).fill("PONG"));
  expect(replies).toEqual([FRAME.settings, FRAME.settings]);
});

test("a PING that follows content is acknowledged without a check", () => {
  const { app, client, after, ping } = openStreams();
  ping(client);
  app.data(1, "x");
  freeze(app);
  after(50, client);
  expect(ping(client)).toEqual(["PONG"]);
});

test("a keepalive PING on a shared connection ends only the frozen peer's stream", () => {
  const { app, client, after, ping } = openStreams();
  ping(app);
  freeze(client);
  expect([...ping(app), ...after(18_000, app)]).toEqual(["PONG"]);
  expect(after(6_000, app)).toEqual([`RST 1 ${CODE.cancel}`]);
  expect(after(60_000, app)).toEqual([]);
});

test("a late PING after content ends no stream, because it may have no timeout", () => {
  const { app, client, neighbour, after, ping } = openStreams();
  ping(app);
  freeze(client);
  neighbour.data(1, "x");
  after(5_000, app);
  expect([...ping(app), ...after(300_000, app)]).toEqual(["PONG"]);
});

test("a PING is acknowledged once its last stream has ended", () => {
  const { app, client, after, ping } = openStreams();
  freeze(app);
  expect(ping(client)).toEqual([]);
  client.word(FRAME.rstStream, 1, CODE.cancel);
  expect(after(1_000, client)).toEqual(["PONG"]);
});

test("a PING is acknowledged if the app uses HTTP/1.1", () => {
  const hop = new ServerHop().begin();
  hop.client.frame(FRAME.ping, 0, 0, new Uint8Array(8));
  expect(hop.pass(1).received()).toEqual(["PONG"]);
});

test("an outage in the middle of a frame ends no open stream", () => {
  const { app, client, after } = openStreams();
  const frame = frameOf(FRAME.data, 0, 1, Buffer.from("x"));
  client.end.send(frame.subarray(0, 9));
  expect(after(300_000, client)).toEqual([]);
  client.end.send(frame.subarray(9));
  expect(after(100, app)).toEqual(["DATA 1 x"]);
});
