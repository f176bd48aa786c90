// Tests that messages valid under RFC 9112 sections 2 to 7 are forwarded correctly, in both
// directions, however their bytes are split.
import { describe, expect, test } from "bun:test";
import {
  dechunkNaively,
  type NaiveMessage,
  readNaively,
  valuesOf,
} from "#test/support/http/naive-http1.ts";
import { expectPassed, Hop, OK, respondEach, TRAVELS, WAYS } from "#test/support/http/one-hop.ts";

const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const get = (target: string): string => `GET ${target} HTTP/1.1\r\nhost: a\r\n\r\n`;
const CHUNKED = "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n";

/** The first request that the app saw. */
function seenOf(text: string, way: (typeof WAYS)[number] = "outbound") {
  const read = readNaively(expectPassed(text, { way }), "request");
  if (read === undefined) throw new Error("the app saw no valid request");
  return read;
}

/**
 * The text that the client receives when the app sends the given response. It must be the same
 * however the bytes are split.
 */
function gotOf(response: string, request = GET): string {
  const texts = TRAVELS.map((travel) => {
    const hop = new Hop(respondEach(response), { travel });
    hop.send(request);
    hop.expectNothingLeft();
    return hop.client.text;
  });
  expect(new Set(texts).size).toBe(1);
  return texts[0] ?? "";
}

describe("RFC 9112 2 and 3: requests", () => {
  test("2.2 one empty line before a request is dropped", () => {
    for (const way of WAYS) expect(seenOf(`\r\n${GET}`, way).line[0]).toBe("GET");
  });

  test("2.2 non-ASCII octets in a field value pass unchanged", () => {
    expect(valuesOf(seenOf("GET / HTTP/1.1\r\nhost: a\r\nx: \xe4\xff\r\n\r\n"), "x")).toEqual([
      "\xe4\xff",
    ]);
  });

  test("2.3 an HTTP/1.0 request is forwarded as HTTP/1.1", () => {
    const seen = seenOf("GET / HTTP/1.0\r\nhost: a\r\n\r\n");
    expect(seen.line[2]).toBe("HTTP/1.1");
  });

  test.each([
    ["OPTIONS / HTTP/1.0\r\n\r\n", "HAProxy's `option httpchk`"],
    [
      "GET /a HTTP/1.0\r\nUser-Agent: check_http/v2.3.3\r\nConnection: close\r\n\r\n",
      "check_http -I",
    ],
    ["POST / HTTP/1.0\r\nContent-Length: 2\r\n\r\nhi", "a form"],
  ])("2.3, 3.2 %j (%s) is forwarded as HTTP/1.0, without a Host", (text) => {
    for (const way of [...WAYS, "mesh"] as const) {
      const hop = new Hop(respondEach(OK), { way });
      hop.send(text);
      const seen = readNaively(hop.seen, "request");
      expect([seen?.line.join(" "), valuesOf(seen as NaiveMessage, "host")]).toEqual([
        text.split("\r\n")[0],
        [],
      ]);
      expect([hop.statuses, hop.client.text.endsWith("ok"), hop.isOver]).toEqual([
        [200],
        true,
        true,
      ]);
      // An app may close after an HTTP/1.0 request without announcing it, so the connection is not
      // reused.
      hop.send(GET, hop.dial());
      expect(hop.apps).toHaveLength(2);
      hop.expectNothingLeft();
    }
  });

  test("RFC 1945 5: a GET without a version (F5's default check) gets only the body, or nothing for an invalid response", () => {
    const chunked = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";
    for (const way of [...WAYS, "mesh"] as const)
      for (const [response, got] of [
        [OK, "ok"],
        [chunked, "ok"],
        ["HTTP/1.0 404 No\r\n\r\nnot here", "not here"],
        ["nonsense\r\n\r\n", ""],
      ] as const) {
        if (way === "mesh" && got === "") continue; // the client's agent treats the inbound agent's local reply as a normal response
        const hop = new Hop(respondEach(response), { way, travel: "pieces" });
        hop.send("GET /a/../b\r\n\r\n");
        if (response.startsWith("HTTP/1.0")) hop.apps[0]?.stream?.endWrite();
        hop.pass(2_000);
        expect([hop.seen.split("\r\n")[0], hop.client.text]).toEqual(["GET /b HTTP/1.0", got]);
        expect(hop.isOver).toBe(true);
        hop.expectNothingLeft();
      }
  });

  test("3.2 an empty Host, for a target without authority, passes", () => {
    for (const way of WAYS)
      expect(valuesOf(seenOf("GET / HTTP/1.1\r\nHost:\r\n\r\n", way), "host")).toEqual([""]);
  });

  test("3.2 a query may have bytes beyond ASCII, as curl sends them", () => {
    for (const way of WAYS)
      expect(seenOf(get("/a?q=gr\xc3\xbcn"), way).line[1]).toBe("/a?q=gr\xc3\xbcn");
  });

  test("3.1 an unregistered method passes", () => {
    expect(seenOf("PURGE-ALL / HTTP/1.1\r\nhost: a\r\n\r\n").line[0]).toBe("PURGE-ALL");
  });

  test("3.2.1 path and query of origin-form pass as they are", () => {
    expect(seenOf(get("/a;b=c/d?e=f&g=%2F%zz?h")).line[1]).toBe("/a;b=c/d?e=f&g=%2F%zz?h");
  });

  test.each([
    ["http://a/x?y", "/x?y"],
    ["HTTP://A/x", "/x"],
    ["http://a", "/"],
    ["http://a?y", "/?y"],
  ])("3.2.2 absolute-form %s is forwarded as %s", (target, path) => {
    for (const way of WAYS) expect(seenOf(get(target), way).line[1]).toBe(path);
  });

  test("3.2.4 OPTIONS * passes, and so does absolute-form without a path", () => {
    for (const target of ["*", "http://a"]) {
      expect(seenOf(`OPTIONS ${target} HTTP/1.1\r\nhost: a\r\n\r\n`).line[1]).toBe("*");
    }
  });

  test.each([
    "a",
    "a:",
    "a:80",
    "a.b-c_d",
    "127.0.0.1:65535",
    "[::1]",
    "[::]:80",
    "[1:2:3:4:5:6:7:8]",
    "[1::]",
    "[::ffff:127.0.0.1]:1",
    "a%41",
  ])("3.2 the Host %s passes as it is", (host) => {
    expect(valuesOf(seenOf(`GET / HTTP/1.1\r\nHost: ${host}\r\n\r\n`), "host")).toEqual([host]);
  });
});

describe("RFC 9112 4 and 5: responses and fields", () => {
  test("2.3 an HTTP/1.0 response is forwarded as HTTP/1.1", () => {
    expect(gotOf("HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\nok")).toStartWith(
      "HTTP/1.1 200 OK\r\n",
    );
  });

  test("4 an unregistered status without a reason phrase passes", () => {
    expect(gotOf("HTTP/1.1 299 \r\ncontent-length: 0\r\n\r\n")).toStartWith("HTTP/1.1 299 \r\n");
  });

  test("5.1 whitespace around a field value is not part of the value", () => {
    const seen = seenOf("GET / HTTP/1.1\r\nHost:\t a \r\nX:  1\t\r\nY:\r\n\r\n");
    expect([valuesOf(seen, "host"), valuesOf(seen, "x"), valuesOf(seen, "y")]).toEqual([
      ["a"],
      ["1"],
      [""],
    ]);
  });

  test("5.3 (9110) fields of one name keep their order", () => {
    const response =
      "HTTP/1.1 200 OK\r\nset-cookie: a\r\nx: 1\r\nset-cookie: b\r\ncontent-length: 0\r\n\r\n";
    expect(gotOf(response)).toBe(response);
  });
});

describe("RFC 9112 6: bodies", () => {
  test("6.2 Content-Length delimits a request body, and the next request starts after it", () => {
    for (const way of WAYS) {
      for (const travel of TRAVELS) {
        const hop = new Hop((end) => (end.text.includes("abc") ? end.take() && OK : undefined), {
          way,
          travel,
        });
        hop.send(
          "POST /one HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\nabcPOST /two HTTP/1.1\r\nhost: a\r\nContent-Length: 03\r\n\r\nabc",
        );
        expect(hop.statuses).toEqual([200, 200]);
        expect(hop.isOver).toBe(false);
        hop.expectNothingLeft();
      }
    }
  });

  test("6.3 a request without a length has no body, regardless of its method", () => {
    const hop = new Hop(respondEach(OK));
    hop.send("POST / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(3));
    expect(hop.statuses).toEqual([200, 200, 200]);
  });

  test.each([
    ["Content-Length", OK],
    ["chunks", "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"],
    [
      "a capitalized Chunked coding",
      "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
    ],
    ["nothing (204)", "HTTP/1.1 204 No Content\r\n\r\n"],
    [
      "its status (304 with Content-Length)",
      "HTTP/1.1 304 Not Modified\r\ncontent-length: 43\r\n\r\n",
    ],
    [
      "its status (304 with Transfer-Encoding)",
      "HTTP/1.1 304 Not Modified\r\ntransfer-encoding: chunked\r\n\r\n",
    ],
  ])(
    "6.3 a response delimited by %s passes unchanged, and the connection persists",
    (_kind, response) => {
      expect(gotOf(response, GET + GET)).toBe(response + response);
    },
  );

  test.each([
    ["Content-Length", "content-length: 43\r\n"],
    ["Transfer-Encoding", "transfer-encoding: chunked\r\n"],
    ["no framing header", ""],
  ])("6.3 a response to HEAD ends after its head, with %s", (_kind, field) => {
    const response = `HTTP/1.1 200 OK\r\n${field}x: 1\r\n\r\n`;
    const request = "HEAD / HTTP/1.1\r\nhost: a\r\n\r\n";
    expect(gotOf(response, request + request)).toBe(response + response);
  });

  test("6.3 a response without a length ends when the app closes, which also closes the client's connection", () => {
    for (const travel of TRAVELS) {
      const hop = new Hop(respondEach("HTTP/1.1 200 OK\r\n\r\nall "), { travel });
      hop.send(GET);
      hop.respond("there is");
      hop.apps[0]?.end();
      hop.pass();
      expect(hop.client.text).toBe("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nall there is");
      expect([hop.isOver, hop.wasCut]).toEqual([true, false]);
      hop.expectNothingLeft();
    }
  });

  test("6.3 a reset during a close-delimited response resets the client's connection", () => {
    const hop = new Hop(respondEach("HTTP/1.1 200 OK\r\n\r\nall "));
    hop.send(GET);
    hop.apps[0]?.stream?.reset();
    hop.pass();
    expect(hop.wasCut).toBe(true);
  });
});

describe("RFC 9112 7: chunks", () => {
  test.each([
    ["upper-case and lower-case hex sizes", "a\r\n0123456789\r\nA\r\n0123456789\r\n0\r\n\r\n"],
    ["leading zeros", "0002\r\nok\r\n000\r\n\r\n"],
    ["data that looks like framing", "9\r\n0\r\n\r\nGET \r\n0\r\n\r\n"],
    ["extensions", '2;a;b=c;d="e\\"; f"\r\nok\r\n0;x\r\n\r\n'],
    [
      "a signature on each of many chunks",
      `${`1;sig=${"f".repeat(64)}\r\na\r\n`.repeat(200)}0\r\n\r\n`,
    ],
    [
      "many signatures and proportionally large chunks",
      `${`100;sig=${"f".repeat(64)}\r\n${"a".repeat(256)}\r\n`.repeat(300)}0\r\n\r\n`,
    ],
    ["trailers", "2\r\nok\r\n0\r\nX-Sum: 1\r\nx-sum:\t2 \r\n\r\n"],
  ])("7.1 chunked bodies with %s pass unchanged in both directions", (_kind, body) => {
    const response = `HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n${body}`;
    for (const travel of TRAVELS.filter((one) => one !== "bytes" || body.length < 5_000)) {
      const hop = new Hop((end) => (end.text.endsWith(`\r\n\r\n${body}`) ? response : undefined), {
        travel,
      });
      hop.send(CHUNKED + body);
      expect(hop.client.text).toBe(response);
      expect(hop.isOver).toBe(false);
      hop.expectNothingLeft();
    }
  });

  test("6.1 an HTTP/1.0 client gets a chunked response decoded, then EOF", () => {
    for (const travel of TRAVELS) {
      const response =
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n6;x=y\r\nhello,\r\n6\r\n world\r\n0\r\nx-sum: 1\r\n\r\n";
      const hop = new Hop(respondEach(response), { travel });
      hop.send("GET / HTTP/1.0\r\nhost: a\r\nconnection: keep-alive\r\n\r\n");
      expect(hop.client.text).toBe("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nhello, world");
      expect([hop.isOver, hop.wasCut]).toEqual([true, false]);
    }
  });

  test("7.1 a chunk size above 32 bits is not truncated", () => {
    const hop = new Hop(() => undefined);
    hop.send(`${CHUNKED}100000003\r\nabc\r\n0\r\n\r\n`);
    // The chunk is 4 GiB long, so the apparent last chunk is data.
    expect(hop.isOver).toBe(false);
    expect(dechunkNaively(hop.seen.split("\r\n\r\n").slice(1).join("\r\n\r\n"))).toBeUndefined();
    hop.expectNothingLeft();
  });
});
