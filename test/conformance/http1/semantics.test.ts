// Tests RFC 9110's rules for intermediaries: interim responses (15.2), Expect (10.1.1) and Upgrade
// (7.8). Also tests that the forwarded target is the normalized one that policy evaluated (Istio's
// pathNormalization BASE).
import { describe, expect, test } from "bun:test";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import { INTERIM_BYTES_MAX, INTERIM_MAX } from "#agent/protocol/http1/interim.ts";
import {
  expectDistrusted,
  expectRefused,
  Hop,
  OK,
  respondEach,
  TRAVELS,
  WAYS,
} from "#test/support/http/one-hop.ts";
import { serverWorkload } from "#test/support/mesh/mesh-fixture.ts";

const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const CONTINUE = "HTTP/1.1 100 Continue\r\n\r\n";
const PUT = "PUT / HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 4\r\n\r\n";

describe("RFC 9110 15.2: interim responses", () => {
  test.each(["100 Continue", "102 Processing", "103 Early Hints", "199 "])(
    "%s is forwarded, followed by the final response",
    (line) => {
      for (const way of WAYS) {
        for (const travel of TRAVELS) {
          const response = `HTTP/1.1 ${line}\r\nlink: </a>\r\n\r\n`.repeat(2) + OK;
          const hop = new Hop(respondEach(response), { way, travel });
          hop.send(GET + GET);
          expect(hop.client.text).toBe(response + response);
          hop.expectNothingLeft();
        }
      }
    },
  );

  test("an HTTP/1.0 client gets no interim responses", () => {
    const hop = new Hop(respondEach(`${CONTINUE}HTTP/1.1 103 Hints\r\n\r\n${OK}`));
    hop.send("GET / HTTP/1.0\r\nhost: a\r\n\r\n");
    expect(hop.statuses).toEqual([200]);
  });

  test("an app that closes after only an interim response gives 503", () => {
    const hop = new Hop((end) => {
      end.send("HTTP/1.1 103 Hints\r\n\r\n");
      end.end();
      return undefined;
    });
    hop.send(GET);
    expect(hop.statuses).toEqual([103, 503]);
    hop.expectNothingLeft();
  });

  const INTERIM = "HTTP/1.1 102 Processing\r\n\r\n";
  const long = (bytes: number): string =>
    INTERIM.replace("\r\n\r\n", `\r\nx: ${"y".repeat(bytes)}\r\n\r\n`);

  test.each(WAYS)(
    "the maximum number of interim responses passes, and the limit is per request (%s)",
    (way) => {
      const hop = new Hop(respondEach(INTERIM.repeat(INTERIM_MAX) + OK), { way });
      for (let requests = 1; requests < 3; requests++) {
        hop.send(GET);
        expect(hop.statuses).toHaveLength((INTERIM_MAX + 1) * requests);
        expect(hop.client.text).toEndWith(OK);
      }
      expect(hop.apps).toHaveLength(1);
      hop.expectNothingLeft();
    },
  );

  test.each(WAYS)(
    "too many interim responses give 502, and the upstream connection is not reused (%s)",
    (way) => {
      for (const travel of ["whole", "pieces"] as const) {
        for (const [text, passed] of [
          [INTERIM.repeat(INTERIM_MAX + 1), INTERIM_MAX],
          [long(50_000).repeat(3), Math.floor(INTERIM_BYTES_MAX / 50_100)],
        ] as const) {
          const hop = new Hop((end, nth) => respondEach(nth === 0 ? text + OK : OK)(end, nth), {
            way,
            travel,
          });
          hop.send(GET);
          expect(hop.statuses).toEqual([...new Array(passed).fill(102), 502]);
          expect(hop.apps[0]?.closed !== undefined || hop.apps[0]?.hasEnded).toBe(true);
          hop.send(GET, hop.dial());
          expect(hop.apps).toHaveLength(2);
          hop.expectNothingLeft();
        }
      }
    },
  );

  test("too many interim responses give 502 also for an HTTP/1.0 client", () => {
    const hop = new Hop(respondEach(INTERIM.repeat(INTERIM_MAX + 1)));
    hop.send("GET / HTTP/1.0\r\nhost: a\r\n\r\n");
    expect(hop.statuses).toEqual([502]);
  });
});

describe("RFC 9110 10.1.1: Expect", () => {
  test("Expect: 100-continue, the 100, the body and the response are forwarded in order", () => {
    for (const way of WAYS) {
      const hop = new Hop((end) => (end.text.endsWith("\r\n\r\nbody") ? OK : undefined), { way });
      hop.send(PUT);
      expect(hop.seen).toContain("expect: 100-continue\r\n");
      expect(hop.client.text).toBe("");
      hop.respond(CONTINUE);
      expect(hop.client.take()).toBe(CONTINUE);
      hop.send("body");
      expect(hop.client.text).toBe(OK);
      hop.expectNothingLeft();
    }
  });

  test("a final response instead of 100 closes the connection, so a late body is not parsed as a request", () => {
    const hop = new Hop((end) =>
      end.text.endsWith("\r\n\r\n") ? "HTTP/1.1 417 No\r\ncontent-length: 0\r\n\r\n" : undefined,
    );
    hop.send(PUT).send(GET);
    expect(hop.client.text).toBe(
      "HTTP/1.1 417 No\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
    );
    expect(hop.isOver).toBe(true);
    hop.expectNothingLeft();
  });

  test("a client that does not wait for 100 may send its body at once", () => {
    const hop = new Hop((end) => (end.text.endsWith("\r\n\r\nbody") ? CONTINUE + OK : undefined));
    hop.send(`${PUT}body`);
    expect(hop.client.text).toBe(CONTINUE + OK);
  });

  test("Expect is dropped from an HTTP/1.0 request", () => {
    const hop = new Hop(respondEach(OK));
    hop.send("PUT / HTTP/1.0\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 4\r\n\r\nbody");
    expect(hop.statuses).toEqual([200]);
    expect(hop.seen).not.toContain("expect");
  });

  test("an unknown expectation is forwarded to the app", () => {
    const hop = new Hop(respondEach(OK));
    hop.send("GET / HTTP/1.1\r\nhost: a\r\nexpect: more\r\n\r\n");
    expect(hop.seen).toContain("expect: more\r\n");
  });
});

const upgradeRequest = (upgrade: string, connection = "upgrade"): string =>
  `GET / HTTP/1.1\r\nhost: a\r\nconnection: ${connection}\r\nupgrade: ${upgrade}\r\n\r\n`;
const switching = (upgrade: string): string =>
  `HTTP/1.1 101 Switching Protocols\r\nupgrade: ${upgrade}\r\nconnection: upgrade\r\n\r\n`;

describe("RFC 9110 7.8: Upgrade", () => {
  test.each(["websocket", "WebSocket", "a/1, websocket"])(
    "Upgrade: %s and its 101 make a tunnel",
    (offer) => {
      for (const way of WAYS) {
        const hop = new Hop(
          (end) => (end.text.endsWith("\r\n\r\n") ? `${switching("websocket")}hi` : undefined),
          { way },
        );
        hop.send(upgradeRequest(offer));
        expect(hop.client.take()).toBe(`${switching("websocket")}hi`);
        // The connection is now a tunnel, so these bytes are not parsed as HTTP.
        hop.send("\0\r\n\xff");
        expect(hop.seen).toEndWith("\0\r\n\xff");
        hop.expectNothingLeft();
      }
    },
  );

  test.each(["h2c", "H2C", "h2", "HTTP/2.0", "http", "websocket, h2c", "h2c, websocket"])(
    "Upgrade: %s is stripped, because requests in the tunnel would bypass policy",
    (offer) => {
      for (const way of WAYS) {
        const hop = new Hop(respondEach(OK), { way });
        hop.send(
          upgradeRequest(offer, "upgrade, http2-settings").replace(
            "upgrade: ",
            "http2-settings: AAMAAABkAAQAoAAAAAIAAAAA\r\nupgrade: ",
          ),
        );
        expect(hop.client.text).toBe(OK);
        expect(hop.seen).not.toMatch(/upgrade|http2-settings/i);
        hop.expectNothingLeft();
      }
    },
  );

  test("Upgrade without Connection: upgrade is not forwarded", () => {
    const hop = new Hop(respondEach(OK));
    hop.send("GET / HTTP/1.1\r\nhost: a\r\nupgrade: websocket\r\n\r\n");
    expect(hop.seen).not.toContain("upgrade");
  });

  test.each(["x", "websocket, x", "h2c", ""])(
    "a 101 that chooses %p, which was not offered, is a 502",
    (chosen) => {
      expectDistrusted(switching(chosen), upgradeRequest("websocket"));
    },
  );

  test("a 101 before the request is complete gives 502, because the rest would be read as the new protocol", () => {
    const hop = new Hop((end) =>
      end.text.endsWith("\r\n\r\n") ? switching("websocket") : undefined,
    );
    hop.send(
      "POST / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\ncontent-length: 4\r\n\r\n",
    );
    expect(hop.statuses).toEqual([502]);
    hop.expectNothingLeft();
  });

  test("a request pipelined after a declined upgrade is handled normally", () => {
    const hop = new Hop(respondEach(OK));
    hop.send(upgradeRequest("websocket") + GET);
    expect(hop.client.text).toBe(OK + OK);
    hop.expectNothingLeft();
  });

  test.each([" ", ",", "a b", "a;b"])(
    "Upgrade: %p is rejected, because it is not a protocol list",
    (value) => {
      expectRefused(upgradeRequest(value), 400);
    },
  );

  test("two Upgrade fields are rejected", () => {
    expectRefused(upgradeRequest("a").replace("upgrade: a", "upgrade: a\r\nupgrade: b"), 400);
  });
});

describe("the target is normalized before authorization and forwarded in that form", () => {
  const authorization: Authorization = {
    deny: [
      {
        policy: "default/no-admin",
        rules: [{ from: [], to: [{ paths: ["/admin"] }], when: [] }],
      },
    ],
    allow: [],
  };

  test.each([
    ["/a/../admin", "/admin"],
    ["/./admin", "/admin"],
    ["/a/%2e%2E/admin", "/admin"],
    ["/%61dmin", "/admin"],
    ["/a\\..\\admin", "/admin"],
    ["/../../admin", "/admin"],
    ["/admin?x=/../y", "/admin?x=/../y"],
    ["/admin?%61\\b", "/admin?%61\\b"],
    ["http://a/x/../admin", "/admin"],
    ["/a%2Fb", "/a%2Fb"],
    ["/a%5Cb", "/a%5Cb"],
    ["/%252e%252e/admin", "/%252e%252e/admin"],
    ["//admin", "//admin"],
    ["/admin/", "/admin/"],
    ["/admin/.", "/admin/"],
    ["/a/b/..", "/a/"],
    ["/admin;x", "/admin;x"],
    ["/ADMIN", "/ADMIN"],
  ])("%s becomes %s", (target, normalized) => {
    for (const way of WAYS) {
      for (const travel of TRAVELS) {
        const hop = new Hop(respondEach(OK), { way, travel });
        hop.send(`GET ${target} HTTP/1.1\r\nhost: a\r\n\r\n`);
        expect(hop.seen).toStartWith(`GET ${normalized} HTTP/1.1\r\n`);
      }
    }
    const guarded = new Hop(respondEach(OK), { way: "inbound" });
    guarded.mesh.swapServer({ workloads: [serverWorkload({ authorization })] });
    guarded.send(`GET ${target} HTTP/1.1\r\nhost: a\r\n\r\n`);
    const isDenied = /^\/+admin/i.test(normalized);
    expect(guarded.statuses).toEqual([isDenied ? 403 : 200]);
    expect(guarded.seen === "").toBe(isDenied);
  });
});
