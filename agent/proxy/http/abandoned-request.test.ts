// Tests the count of requests whose client gives up while the app is frozen.
import { expect, test } from "bun:test";
import { Hop, WAYS } from "#test/support/http/one-hop.ts";

test.each(WAYS.flatMap((way) => [2_000, 20_000].map((waitMs) => ({ way, waitMs }))))(
  "$way: a client that closes after $waitMs ms counts once, and one that waits does not",
  ({ way, waitMs }) => {
    const hop = new Hop(undefined, { way });
    const count = () =>
      hop.mesh[way === "inbound" ? "server" : "client"].count("ironmesh_requests_abandoned_total");
    hop.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n").pass(waitMs);
    expect(count()).toBe(0);
    hop.client.end();
    hop.pass(11_000);
    expect(count()).toBe(1);
  },
);
