// The contract of the capability Http2Client.
import { expect, test } from "bun:test";
import { Http2Link, RTT_MS } from "#test/support/http/http2-link.ts";

const BODY_BYTES = 1_000;
const UPLOAD = `POST / HTTP/1.1\r\nhost: a\r\ncontent-length: ${BODY_BYTES}\r\n\r\n`;
const RESPONSE = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

test("only the accepting end of a request has the capability", () => {
  const { client, server } = new Http2Link("HTTP/2").open(UPLOAD);
  expect(client.stream?.http2Client).toBeUndefined();
  expect(server.stream?.http2Client).toBeDefined();
  expect(server.stream?.http2Client?.awaitsAccept).toBeUndefined();
  expect([server.stream?.agent, server.stream?.socket]).toEqual([undefined, undefined]);
});

test.each([
  [true, BODY_BYTES],
  [false, 0],
])("with full duplex %p, %d bytes of a body arrive after its response", (isFullDuplex, bytes) => {
  const link = new Http2Link("HTTP/2");
  const { client, server } = link.open(UPLOAD);
  const headBytes = server.receivedBytes;
  if (isFullDuplex) server.stream?.http2Client?.enableFullDuplex();
  server.send(RESPONSE, 0);
  client.send("", BODY_BYTES);
  link.clock.pass(2 * RTT_MS);
  expect(server.receivedBytes - headBytes).toBe(bytes);
});

test.each([
  [UPLOAD, true],
  ["GET / HTTP/1.1\r\nhost: a\r\n\r\n", false],
])("endWithUpload() ends the stream after the response only during an upload: %j", (head, ends) => {
  const link = new Http2Link("HTTP/2");
  const { server } = link.open(head);
  let hasEnded = false;
  server.onEnd = () => {
    hasEnded = true;
  };
  expect(server.stream?.http2Client?.endWithUpload()).toBe(ends);
  server.send(RESPONSE, 0);
  link.clock.pass(2 * RTT_MS);
  expect(hasEnded).toBe(ends);
});
