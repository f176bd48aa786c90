// Tests that a gateway delays RST_STREAM after an early response to an HTTP/2 upload.
import { describe, expect, test } from "bun:test";
import { POST_FIELDS } from "#test/support/http/http2-end.ts";
import { ServerHop } from "#test/support/http/http2-hop.ts";
import { SMUGGLED } from "#test/support/http/one-hop.ts";

describe.each([
  [":path", "/a%00"],
  [":authority", "server:port"],
])("an upload with the invalid %s %s", (field, value) => {
  function refused(): ServerHop {
    const hop = new ServerHop({ way: "gateway" });
    hop.client.headers(
      1,
      POST_FIELDS.map(([name, valid]) => [name, name === field ? value : valid]),
      false,
    );
    hop.client.data(1, SMUGGLED);
    expect(hop.pass().received().join()).toMatch(/:status=400 .*END$/s);
    expect(hop.apps).toEqual([]);
    return hop;
  }

  test("is reset one second after the response", () => {
    const hop = refused();
    expect(hop.pass(1_000).received()).toEqual(["RST 1 0"]);
    hop.expectServing(3);
  });

  test("frees its connection when it ends, without a reset", () => {
    const hop = refused();
    const before = hop.host.plane.openConnections;
    hop.client.data(1, "rest", true);
    expect(hop.pass().host.plane.openConnections).toBe(before - 1);
    expect(hop.pass(1_000).received()).toEqual([]);
    hop.expectServing(3);
  });
});

test("an upload that the app redirects is reset one second after the response", () => {
  const hop = new ServerHop({ way: "gateway" });
  hop.begin().apps[0]?.send("HTTP/1.1 307 Moved\r\ncontent-length: 0\r\n\r\n");
  expect(hop.pass().received().join()).toMatch(/:status=307 .*END$/);
  expect(hop.pass(1_000).received()).toEqual(["RST 1 0"]);
});
