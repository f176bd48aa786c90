// Tests the data path of a process that an upgrade replaced (ADR 80).
import { expect, test } from "bun:test";
import { GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import { ServerHop } from "#test/support/http/http2-hop.ts";

const LAST_GOAWAY = "GOAWAY 1 0";
const IDLE_GRACE_MS = 900_000;

function streaming(client = new Http2End("client")): ServerHop {
  const hop = new ServerHop({ response: false, config: { bodyTimeoutMs: 0 } }, client);
  client.headers(1, GET_FIELDS);
  hop.pass().apps[0]?.send("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n");
  hop.pass().client.take();
  return hop;
}

function expectFlowing(hop: ServerHop): void {
  hop.apps[0]?.send("4\r\nmore\r\n");
  expect(hop.pass().client.take()).toEqual(["DATA 1 more"]);
}

test("a silent stream in a replaced process outlives 15 minutes, and its client gets GOAWAY", () => {
  const hop = streaming();
  hop.host.plane.drain.handOver(Number.POSITIVE_INFINITY);
  expect(hop.pass(4 * IDLE_GRACE_MS).client.take()).toContain(LAST_GOAWAY);
  expectFlowing(hop);
});

test("a client that ignores GOAWAY keeps its stream, and can open no other", () => {
  const hop = streaming();
  hop.client.isPolite = false;
  hop.host.plane.drain.handOver(Number.POSITIVE_INFINITY);
  expect(hop.pass(IDLE_GRACE_MS + 20_000).client.take()).toContain(LAST_GOAWAY);
  hop.client.headers(3, GET_FIELDS);
  hop.pass().client.take();
  expect(hop.apps).toHaveLength(1);
  expectFlowing(hop);
});

test("an operator's limit cuts the stream, and the cut is counted", () => {
  const hop = streaming();
  hop.host.plane.drain.handOver(60_000);
  expect(hop.pass(59_000).client.isClosed).toBe(false);
  expect(hop.pass(3_000).client.isClosed).toBe(true);
  const lost = hop.host.count("ironmesh_connections_lost_total", { reason: "old_process_ended" });
  expect(lost).toBeGreaterThan(0);
});
