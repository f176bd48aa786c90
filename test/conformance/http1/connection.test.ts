// Tests HTTP/1.1 connection management: persistence, pipelining, closing and half-close (RFC 9112
// 9), and hop-by-hop fields (RFC 9110 7.6.1).
import { describe, expect, test } from "bun:test";
import { readNaively, valuesOf } from "#test/support/http/naive-http1.ts";
import {
  expectPassed,
  expectRefused,
  Hop,
  OK,
  type Responder,
  respondEach,
  TRAVELS,
  WAYS,
} from "#test/support/http/one-hop.ts";

const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const get = (fields: string, version = "1.1"): string =>
  `GET / HTTP/${version}\r\nhost: a\r\n${fields}\r\n`;
const KEEP_ALIVE = get("connection: keep-alive\r\n", "1.0");
const CLOSING = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok";

describe("RFC 9112 9.3: persistence", () => {
  test("9.3 HTTP/1.1 connections persist on both hops", () => {
    const hop = new Hop(respondEach(OK));
    for (let i = 0; i < 5; i++) hop.send(GET);
    expect(hop.client.text).toBe(OK.repeat(5));
    expect(hop.apps).toHaveLength(1);
  });

  test.each(["close", "Close", "x, close", "close, keep-alive", "keep-alive, close"])(
    "9.6 a request with Connection: %s gets one response with Connection: close, then EOF",
    (options) => {
      for (const travel of TRAVELS) {
        const hop = new Hop(respondEach(OK), { travel });
        hop.send(get(`connection: ${options}\r\n`) + GET);
        expect(hop.client.text).toBe(CLOSING);
        expect([hop.isOver, hop.wasCut]).toEqual([true, false]);
        // The pipelined request behind it is not forwarded.
        expect(hop.seen.split("GET ")).toHaveLength(2);
        expect(hop.apps[0]?.hasEnded).toBe(false);
      }
    },
  );
});

describe("RFC 9112 C.2.2: keep-alive in HTTP/1.0", () => {
  test("9.3, C.2.2 an HTTP/1.0 connection persists while its requests ask for keep-alive", () => {
    for (const travel of TRAVELS) {
      const hop = new Hop(respondEach(OK), { travel });
      hop.send(KEEP_ALIVE);
      hop.send(KEEP_ALIVE + get("", "1.0") + GET);
      expect(hop.client.text).toBe(CLOSING.replace("close", "keep-alive").repeat(2) + CLOSING);
      expect([hop.isOver, hop.wasCut]).toEqual([true, false]);
    }
  });

  test("an HTTP/0.9 request does not inherit keep-alive", () => {
    const hop = new Hop(respondEach(OK));
    hop.send(`${KEEP_ALIVE}GET /\r\n`);
    expect(hop.client.text).toEndWith("\r\n\r\nokok");
    expect(hop.isOver).toBe(true);
  });

  test("C.2.2 a local reply confirms keep-alive to an HTTP/1.0 client", () => {
    const hop = new Hop(respondEach("not HTTP\r\n\r\n"));
    hop.send(KEEP_ALIVE);
    expect(hop.client.text).toStartWith("HTTP/1.1 502 ");
    expect(hop.client.text).toContain("\r\nconnection: keep-alive\r\n");
    expect(hop.isOver).toBe(false);
  });

  test("6.1 HTTP/1.0 with Transfer-Encoding is refused and closed, despite keep-alive", () => {
    const hop = new Hop(respondEach(OK));
    const fields = "connection: keep-alive\r\ntransfer-encoding: chunked\r\n";
    hop.send(`${KEEP_ALIVE}${get(fields, "1.0")}0\r\n\r\n${GET}`);
    expect(hop.client.text.match(/HTTP\/1\.1 \d+/g)).toEqual(["HTTP/1.1 200", "HTTP/1.1 400"]);
    expect(hop.seen.split("GET ")).toHaveLength(2);
    expect(hop.isOver).toBe(true);
  });
});

describe("RFC 9112 9.3: persistence towards the app", () => {
  test.each([
    [
      "sends Connection: close (9.6)",
      "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok",
    ],
    ["responds with HTTP/1.0 (9.3)", "HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\nok"],
  ])(
    "an upstream connection is not reused if the app %s, but the client's connection persists",
    (_rule, response) => {
      const hop = new Hop(respondEach(response));
      hop.send(GET).send(GET);
      expect(hop.client.text).toBe(OK + OK);
      expect(hop.apps).toHaveLength(2);
      expect(hop.isOver).toBe(false);
    },
  );

  test("9.3 an error before the request body is read closes the connection, so the body is not parsed as a request", () => {
    for (const way of WAYS) {
      const hop = new Hop(
        (end) =>
          end.text.endsWith("\r\n\r\n") ? OK.replace("200 OK", "403 Forbidden") : undefined,
        { way },
      );
      hop.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1000\r\n\r\n");
      hop.send(GET);
      expect(hop.client.text).toBe(CLOSING.replace("200 OK", "403 Forbidden"));
      expect(hop.isOver).toBe(true);
      expect(hop.seen).not.toContain("GET");
      expect(hop.apps[0]?.closed !== undefined || hop.apps[0]?.hasEnded).toBe(true);
      hop.expectNothingLeft();
    }
  });

  test("9.3 a local reply before the request body arrives closes the connection", () => {
    const hop = new Hop(respondEach(OK));
    hop.send("POST / HTTP/1.1\r\n"); // The change would close an idle connection.
    hop.mesh.swapClient({ outboundPolicy: "registry_only", services: [] });
    hop.send("host: a\r\ncontent-length: 1000\r\n\r\n").send(GET);
    expect(hop.statuses).toHaveLength(1);
    expect(hop.client.text).toContain("connection: close\r\n");
    expect(hop.isOver).toBe(true);
  });
});

describe("RFC 9112 9.3.1: a reused connection that is reset during a request", () => {
  /**
   * Responds once on its first connection and resets it at the next request. Responds normally on
   * later connections.
   */
  const resetsOnReuse: Responder = (end, nth) => {
    const forwarded = end.text.split("HTTP/1.1\r\n").length - 1;
    if (nth > 0 || forwarded < 2) return OK;
    end.stream?.reset();
    return undefined;
  };

  test.each(["GET", "HEAD", "OPTIONS", "PUT", "DELETE"])(
    "%s is retried once on a new connection",
    (method) => {
      for (const way of WAYS) {
        const hop = new Hop(resetsOnReuse, { way });
        hop.send(GET).send(`${method} /again HTTP/1.1\r\nhost: a\r\n\r\n`);
        expect(hop.statuses).toEqual([200, 200]);
        expect(hop.apps.map((end) => end.text.includes("/again"))).toEqual([true, true]);
        hop.expectNothingLeft();
      }
    },
  );

  test.each(["POST", "PATCH", "X-ANY"])(
    "%s is not retried, because it may have been processed",
    (method) => {
      for (const way of WAYS) {
        const hop = new Hop(resetsOnReuse, { way });
        hop.send(GET).send(`${method} /again HTTP/1.1\r\nhost: a\r\n\r\n`);
        expect(hop.statuses).toEqual([200, 503]);
        expect(hop.apps).toHaveLength(1);
        hop.expectNothingLeft();
      }
    },
  );
});

describe("RFC 9112 9.3.2: pipelining", () => {
  test("pipelined requests get their responses in order", () => {
    for (const way of WAYS) {
      for (const travel of TRAVELS) {
        const hop = new Hop(undefined, { way, travel });
        hop.send(
          ["/1", "/2", "/3"].map((path) => `GET ${path} HTTP/1.1\r\nhost: a\r\n\r\n`).join(""),
        );
        for (const nth of ["1", "2", "3"]) {
          const forwarded = hop.apps.findIndex((end) => end.text.includes(`GET /${nth} `));
          expect({ nth, asked: forwarded >= 0 }).toEqual({ nth, asked: true });
          hop.respond(`HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n${nth}`, forwarded);
        }
        expect(hop.client.text.replace(/HTTP.*?\r\n\r\n/gs, "")).toBe("123");
        hop.expectNothingLeft();
      }
    }
  });

  test("a malformed pipelined request is rejected after the earlier ones are answered", () => {
    const hop = new Hop(respondEach(OK));
    hop.send(`${GET}${GET}GET / HTTP/1.1\r\n\r\n`);
    expect(hop.statuses).toEqual([200, 200, 400]);
    expect(hop.isOver).toBe(true);
  });

  test("9.4 concurrent clients each get their own response", () => {
    const hop = new Hop((end) => {
      const paths = Array.from(end.take().matchAll(/GET \/([0-9]+) /g), ([, n]) => n);
      return paths.length === 0
        ? undefined
        : paths.map((n) => `HTTP/1.1 200 OK\r\ncontent-length: ${n?.length}\r\n\r\n${n}`).join("");
    });
    const clients = Array.from({ length: 50 }, () => hop.dial());
    clients.forEach((client, i) => {
      client.send(`GET /${i} HTTP/1.1\r\nhost: a\r\n\r\n`);
    });
    hop.pass();
    expect(clients.map((client) => client.text.split("\r\n\r\n")[1])).toEqual(
      clients.map((_, i) => `${i}`),
    );
  });
});

describe("RFC 9112 9.6 and 9.8: half-close", () => {
  test("a client that half-closes after complete requests gets all responses, then EOF", () => {
    for (const way of WAYS) {
      const hop = new Hop(respondEach(OK), { way });
      hop.client.send(GET + GET);
      hop.client.end();
      hop.pass();
      expect(hop.statuses).toEqual([200, 200]);
      expect([hop.isOver, hop.wasCut]).toEqual([true, false]);
      hop.expectNothingLeft();
    }
  });

  test("a client that half-closes in the middle of a head gets no response", () => {
    const hop = new Hop(respondEach(OK));
    hop.client.send("GET / HTT");
    hop.client.end();
    hop.pass();
    expect(hop.client.text).toBe("");
    expect(hop.isOver).toBe(true);
    hop.expectNothingLeft();
  });

  test("a connection that the app half-closes after its response is not reused", () => {
    const hop = new Hop((end) => {
      end.send(OK);
      end.end();
      return undefined;
    });
    hop.send(GET).send(GET);
    expect(hop.statuses).toEqual([200, 200]);
    expect(hop.apps).toHaveLength(2);
    hop.expectNothingLeft();
  });

  test("an early response arrives complete when the app half-closes during the request body", () => {
    const hop = new Hop((end) => {
      if (!end.text.endsWith("\r\n\r\n")) return undefined;
      end.send(
        "HTTP/1.1 413 Content Too Large\r\ncontent-length: 3\r\nconnection: close\r\n\r\nbig",
      );
      end.end();
      return undefined;
    });
    hop.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 100000\r\n\r\n");
    hop.send("x".repeat(50_000));
    expect(hop.client.text).toEndWith("\r\n\r\nbig");
    expect(hop.wasCut).toBe(false);
    hop.expectNothingLeft();
  });
});

describe("RFC 9110 7.6.1: hop-by-hop fields", () => {
  const HOP = ["Keep-Alive: timeout=5", "Proxy-Connection: keep-alive", "TE: gzip", "Upgrade: x"];

  test.each(WAYS)(
    "hop-by-hop fields and those named in Connection are removed from a request (%s)",
    (way) => {
      const fields = [
        "Connection: X-One, close, x-two",
        "x-one: 1",
        "X-Two: 2",
        "X-ONE: 3",
        ...HOP,
        "X-Kept: 1",
      ];
      const read = readNaively(expectPassed(get(`${fields.join("\r\n")}\r\n`), { way }), "request");
      const names = read?.fields.map(([name]) => name) ?? [];
      expect(names).toContain("x-kept");
      for (const gone of [
        "connection",
        "x-one",
        "x-two",
        "keep-alive",
        "proxy-connection",
        "te",
        "upgrade",
      ])
        expect(names).not.toContain(gone);
    },
  );

  test("hop-by-hop fields and those named in Connection are removed from a response", () => {
    const fields = [
      "Connection: x-one",
      "X-One: 1",
      "Keep-Alive: timeout=5",
      "Proxy-Connection: close",
      "Upgrade: h2c",
      "X-Kept: 1",
    ];
    const hop = new Hop(
      respondEach(`HTTP/1.1 200 OK\r\n${fields.join("\r\n")}\r\ncontent-length: 0\r\n\r\n`),
    );
    hop.send(GET);
    expect(hop.client.text).toBe("HTTP/1.1 200 OK\r\nX-Kept: 1\r\ncontent-length: 0\r\n\r\n");
  });

  test("hop-by-hop fields are removed from a 1xx response", () => {
    for (const travel of TRAVELS) {
      const hop = new Hop(
        respondEach(
          `HTTP/1.0 103 Hints\r\nconnection: x-one\r\nx-one: 1\r\nlink: </a>\r\n\r\n${OK}`,
        ),
        { travel },
      );
      hop.send(GET);
      expect(hop.client.text).toBe(`HTTP/1.1 103 Hints\r\nlink: </a>\r\n\r\n${OK}`);
    }
  });

  test.each(["host", "content-length", "transfer-encoding", "Host, close"])(
    "a Connection field that names the essential field %s is rejected",
    (name) => {
      expectRefused(
        `POST / HTTP/1.1\r\nhost: a\r\nconnection: ${name}\r\ncontent-length: 3\r\n\r\nabc`,
        400,
      );
    },
  );

  test.each(["a b", "\x22close\x22", "a;b", "close/1"])(
    "Connection: %s is rejected, because it is not a token list",
    (value) => {
      expectRefused(get(`connection: ${value}\r\n`), 400);
    },
  );

  test("naming x-forwarded-client-cert in Connection does not remove the agent's value", () => {
    const mesh = {
      identity: "spiffe://mesh/ns/default/sa/client",
      serverName: "8080.server.server.default.ironmesh",
      alpn: "ironmesh/http",
    };
    const hop = new Hop(respondEach(OK), { way: "inbound" });
    const caller = hop.dial();
    caller.attach(hop.mesh.server.arrive(caller, { address: "10.0.0.1", mesh }));
    hop.send(
      get("connection: x-forwarded-client-cert\r\nx-forwarded-client-cert: URI=spiffe://evil\r\n"),
      caller,
    );
    expect(hop.seen).toContain(`URI=${mesh.identity}`);
    expect(hop.seen).not.toContain("evil");
  });

  test.each(WAYS)("alternative spellings of x-forwarded-client-cert are stripped (%s)", (way) => {
    const names = ["X-Forwarded-Client-Cert", "x_forwarded_client_cert", "X-Forwarded_Client-Cert"];
    const fields = names.map((name) => `${name}: URI=spiffe://evil\r\n`).join("");
    expect(expectPassed(get(`${fields}x_other: 1\r\n`), { way })).not.toContain("evil");
    expect(expectPassed(get(`${fields}x_other: 1\r\n`), { way })).toContain("x_other: 1\r\n");
  });

  test("7.4 TE: trailers is forwarded and named in Connection; a TE with codings is dropped", () => {
    const forwarded = (te: string) =>
      readNaively(expectPassed(get(`te: ${te}\r\nconnection: te\r\n`)), "request");
    const trailers = forwarded("trailers");
    expect(trailers && [valuesOf(trailers, "te"), valuesOf(trailers, "connection")]).toEqual([
      ["trailers"],
      ["te"],
    ]);
    const gzip = forwarded("trailers, gzip;q=0.5");
    expect(gzip && [valuesOf(gzip, "te"), valuesOf(gzip, "connection")]).toEqual([[], []]);
  });
});
