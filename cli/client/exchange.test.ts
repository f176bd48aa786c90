// Tests the CLI's single HTTP/1.1 exchange over a stream.

import { expect, test } from "bun:test";
import { Duplex } from "node:stream";
import { VERSION } from "#agent/base/release.ts";
import { exchange } from "./exchange.ts";

/**
 * A peer that responds to any request with these pieces, and records the bytes that it receives.
 */
function peer(pieces: readonly string[], ends = true) {
  const received: string[] = [];
  const stream: Duplex = new Duplex({
    read() {},
    write(chunk, _encoding, done) {
      received.push(String(chunk));
      for (const piece of pieces) stream.push(Buffer.from(piece));
      if (ends) stream.push(null);
      done();
    },
  });
  return { stream, received };
}
const GET = { method: "GET", path: "/x", host: "h" };

test("a request has Content-Length and Connection: close", async () => {
  const { stream, received } = peer(["HTTP/1.1 204 No Content\r\n\r\n"]);
  await exchange(stream, { ...GET, method: "POST", body: "é" }, 1000);
  expect(received.join("")).toBe(
    `POST /x HTTP/1.1\r\nuser-agent: ironmesh\r\nhost: h\r\nconnection: close\r\naccept: application/json\r\nironmesh-version: ${VERSION}\r\ncontent-type: application/json\r\ncontent-length: 2\r\n\r\né`,
  );
});

test("a response is read whole at every split point, with Content-Length or chunked", async () => {
  const byLength = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
  const inChunks =
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nhel\r\n2\r\nlo\r\n0\r\n\r\n";
  for (const text of [byLength, inChunks]) {
    for (let at = 1; at < text.length; at++) {
      const { stream } = peer([text.slice(0, at), text.slice(at)]);
      expect(await exchange(stream, GET, 1000)).toEqual({ status: 200, body: "hello" });
    }
  }
});

test("a response of known length completes before the peer closes", async () => {
  const { stream } = peer(["HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\n{}"], false);
  expect(await exchange(stream, GET, 60_000)).toEqual({ status: 404, body: "{}" });
});

test("a truncated response, a missing response and a timeout are errors", async () => {
  for (const text of [
    "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhell",
    "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhel",
  ])
    await expect(exchange(peer([text]).stream, GET, 1000)).rejects.toThrow("in the middle");
  await expect(exchange(peer([]).stream, GET, 1000)).rejects.toThrow("without an HTTP response");
  await expect(exchange(peer([], false).stream, GET, 20)).rejects.toThrow(
    "no response within 20 ms",
  );
});
