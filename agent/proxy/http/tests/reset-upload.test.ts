// A client's reset reaches the app's agent while that has unread bytes of the request.
import { expect, test } from "bun:test";
import { Hop } from "#test/support/http/one-hop.ts";

const BODY_BYTES = 8_000_000;
const body = new Uint8Array(BODY_BYTES);

test.each(["before", "after"])(
  "a stalled upload is freed if its response begins %s the client's reset",
  (order) => {
    const hop = new Hop(undefined, { way: "mesh", wire: "shared connection" });
    hop.send(`PUT / HTTP/1.1\r\nhost: server\r\ncontent-length: ${BODY_BYTES}\r\n\r\n`);
    const respond = () => {
      hop.respond(`HTTP/1.1 400 No\r\ncontent-length: ${BODY_BYTES}\r\n\r\n`).apps[0]?.send(body);
      hop.pass();
    };
    hop.apps[0]?.stream?.pause();
    hop.client.stream?.pause();
    hop.client.send(body);
    hop.pass();
    if (order === "before") respond();
    hop.client.stream?.reset();
    hop.pass();
    if (order === "after") respond();
    expect(hop.pass(3_600_000).mesh.server.plane.openConnections).toBe(0);
  },
);
