// Tests HTTP/2 responses that end before their request does (RFC 9113 8.1).
import { expect, test } from "bun:test";
import { CODE, FRAME } from "#agent/protocol/http2/frames/frame.ts";
import { GET } from "#test/support/http/http-conversation.ts";
import { type Fields, Http2End, POST_FIELDS } from "#test/support/http/http2-end.ts";
import { ClientHop, ServerHop } from "#test/support/http/http2-hop.ts";
import { VIP } from "#test/support/mesh/mesh-fixture.ts";

const STOP = `RST 1 ${CODE.noError}`;

/** Sends a request head through two agents, which the app answers at once. */
function start(status = "202", fields: Fields = []) {
  const hop = new ClientHop();
  const client = new Http2End("client");
  client.attach(hop.mesh.client.dialOut({ address: VIP, port: 80 }, client));
  client.headers(1, [...POST_FIELDS, ...fields], false);
  const app = hop.pass().app();
  app.take();
  client.take();
  app.headers(1, [[":status", status]]);
  hop.pass();
  expect(client.seen.shift()).toMatch(new RegExp(`^HEADERS 1 :status=${status}.* END$`));
  const expectEnd = (atClient: string[], atApp: string[]) => {
    hop.pass();
    expect([client.take(), app.take()]).toEqual([atClient, atApp]);
    expect(hop.mesh.client.plane.openConnections).toBe(1); // the connection, without a stream
    hop.expectNothingLeft();
  };
  return { hop, client, app, expectEnd };
}

test("the body and the trailers follow a 202", () => {
  const { client, expectEnd } = start();
  client.data(1, "abc");
  client.headers(1, [["sum", "3"]]);
  expectEnd([], ["DATA 1 abc", "HEADERS 1 sum=3 END"]);
});

test("the app's RST_STREAM(NO_ERROR) reaches the client", () => {
  const { app, client, expectEnd } = start();
  expect(client.take()).toEqual([]);
  app.word(FRAME.rstStream, 1, CODE.noError);
  expectEnd([STOP], []);
});

test("the client's cancellation reaches the app", () => {
  const { app, client, expectEnd } = start();
  expect(app.take()).toEqual([]);
  client.word(FRAME.rstStream, 1, CODE.cancel);
  expectEnd([], [`RST 1 ${CODE.cancel}`]);
});

test("the end of a gRPC call stops the request", () => {
  start("200", [["content-type", "application/grpc"]]).expectEnd([STOP], [`RST 1 ${CODE.cancel}`]);
});

test("an error stops the request after a second, in which curl reads the response", () => {
  const { hop, client, expectEnd } = start("413");
  expect(client.take()).toEqual([]);
  hop.pass(1_000);
  expectEnd([STOP], [`RST 1 ${CODE.cancel}`]);
});

test("an upload to a slow app delays no other stream, and outlasts the client's connection", () => {
  const hop = new ServerHop({ windowBytes: 4_096 });
  const piece = "~".repeat(16_000);
  hop.begin(1, [...POST_FIELDS, ["content-length", `${3 * piece.length}`]]);
  const [app] = hop.apps;
  app?.take();
  app?.stream?.pause();
  app?.send("HTTP/1.1 204 No Content\r\n\r\n");
  hop.pass();
  for (const isLast of [false, false, true]) hop.client.data(1, piece, isLast);
  expect(hop.pass().received()).toEqual(["HEADERS 1 :status=204 END"]);
  hop.expectServing(3);
  hop.client.end.end();
  hop.pass(5_000);
  if (app !== undefined) app.onText = () => {};
  app?.stream?.resume();
  hop.pass();
  expect(app?.text.length).toBe(3 * piece.length);
  expect(hop.host.plane.openConnections).toBe(0);
});

test("a body is no request after the app's reset, while the response waits for a slow client", () => {
  const hop = new ClientHop({ windowBytes: 4_096 });
  hop.request(`POST / HTTP/1.1\r\nhost: a\r\ncontent-length: ${GET.length}\r\n\r\n`);
  hop.client.stream?.pause();
  hop.app().headers(1, [[":status", "200"]], false);
  for (const isLast of [false, false, true]) hop.app().data(1, "~".repeat(16_000), isLast);
  hop.app().word(FRAME.rstStream, 1, CODE.noError);
  hop.pass().client.send(GET);
  hop.pass().client.stream?.resume();
  expect(hop.pass().app().take()).toEqual([]);
  expect(hop.client.text).toEndWith("~\r\n0\r\n\r\n");
  hop.expectServing(0, 3);
  hop.expectNothingLeft();
});
