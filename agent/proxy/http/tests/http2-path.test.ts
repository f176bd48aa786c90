// Tests HTTP/2 clients and apps through two agents, including malformed frames and floods.

import { describe, expect, test } from "bun:test";
import { CODE, FLAG, FRAME, SETTING } from "#agent/protocol/http2/frames/frame.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import { blockOf, GET_FIELDS, Http2End, POST_FIELDS } from "#test/support/http/http2-end.ts";
import {
  CLIENT_ID,
  type FixtureOptions,
  MeshFixture,
  serverWorkload,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";

const TO = { address: VIP, port: 80 };
const OK_5 = ["HEADERS 1 :status=200 content-length=5", "DATA 1 hello END"];

function dial(mesh: MeshFixture): Http2End {
  const end = new Http2End("client");
  end.attach(mesh.client.dialOut(TO, end));
  settle(mesh, 50);
  end.take();
  return end;
}

/** Returns the frames received for a GET on stream 1. */
function getFrames(mesh: MeshFixture): string[] {
  const client = dial(mesh);
  client.headers(1, GET_FIELDS);
  settle(mesh);
  return client.take();
}

/** Creates a mesh whose app sends the same response to every request. */
function meshResponding(text = ok(), options: FixtureOptions = {}): MeshFixture {
  const mesh = new MeshFixture(options);
  app(
    mesh,
    responding(() => text),
  );
  return mesh;
}

const refused = (mesh: MeshFixture, reason: string): number =>
  mesh.client.count("ironmesh_http2_refused_total", { reason });

describe("an HTTP/2 client of an HTTP/1.1 app", () => {
  test("is served through the mesh with identity, request ids and metrics", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, (end) => (end.text.endsWith("\r\n\r\n") ? ok() : undefined));
    const client = dial(mesh);
    client.headers(1, [...GET_FIELDS, ["x-a", "1"], ["te", "trailers"]]);
    settle(mesh);
    expect(client.take()).toEqual(OK_5);
    const seen = apps[0]?.text ?? "";
    expect(seen).toStartWith("GET /a?b=c HTTP/1.1\r\nhost: server\r\nx-a: 1\r\nte: trailers\r\n");
    expect(seen).toContain(`URI=${CLIENT_ID}\r\n`);
    expect(seen).toContain("x-request-id: ");
    for (const [side, reporter] of [
      [mesh.client, "source"],
      [mesh.server, "destination"],
    ] as const)
      expect(side.count("istio_requests_total", { reporter, response_code: "200" })).toBe(1);
  });

  test("appears as HTTP/2 in its agent's access log", () => {
    const mesh = meshResponding(ok(), { accessLog: "on" });
    getFrames(mesh);
    expect(mesh.client.records().map((record) => record["protocol"])).toEqual(["HTTP/2"]);
    // Between agents the protocol is HTTP/1.1 over multiplexed streams.
    expect(mesh.server.records().map((record) => record["protocol"])).toEqual(["HTTP/1.1"]);
  });

  test("may have many concurrent streams, each with its own response", () => {
    const mesh = new MeshFixture();
    app(mesh, (end) => {
      const path = /^GET (\S+)/.exec(end.take())?.[1] ?? "";
      return ok(`to ${path}`);
    });
    const client = dial(mesh);
    for (let id = 1; id < 200; id += 2)
      client.headers(id, [
        ...GET_FIELDS.slice(0, 2),
        [":path", `/${id}`],
        [":authority", "server"],
      ]);
    settle(mesh);
    const bodies = client.take().filter((line) => line.startsWith("DATA"));
    expect(bodies).toHaveLength(100);
    for (let id = 1; id < 200; id += 2) expect(bodies).toContain(`DATA ${id} to /${id} END`);
  });

  test("has each head counted as a message by the loop, even if one event delivers several", () => {
    const mesh = meshResponding();
    const client = dial(mesh);
    const before = mesh.client.arrivals.messages;
    for (const id of [1, 3, 5]) client.headers(id, GET_FIELDS);
    settle(mesh);
    expect(mesh.client.arrivals.messages - before).toBe(3);
  });

  test("can send a body with or without a length, and trailers, which reach the app", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, (end) => (/hello$|x-end: 1\r\n\r\n$/.test(end.text) ? ok() : undefined));
    const client = dial(mesh);
    client.headers(1, [...POST_FIELDS, ["content-length", "5"]], false);
    client.data(1, "hel");
    client.data(1, "lo", true);
    settle(mesh);
    expect(client.take()).toEqual(OK_5);
    client.headers(3, POST_FIELDS, false);
    client.data(3, "hello");
    client.headers(3, [["x-end", "1"]]);
    settle(mesh);
    const bodies = apps.map(({ text }) => text).join("");
    expect(bodies).toContain("\r\n\r\nhello");
    expect(bodies).toContain("\r\n\r\n5\r\nhello\r\n0\r\nx-end: 1\r\n\r\n");
  });

  test("can send announced or unannounced trailers after a content-length", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, (end) => (/hello$|x-end: 1\r\n\r\n$/.test(end.text) ? ok() : undefined));
    const client = dial(mesh);
    const withLength = [...POST_FIELDS, ["content-length", "5"]] as const;
    client.headers(1, [...withLength, ["trailer", "x-end"]], false);
    client.headers(3, withLength, false);
    for (const id of [1, 3]) {
      client.data(id, "hello");
      client.headers(id, [["x-end", "1"]]);
    }
    settle(mesh);
    expect(client.take().sort()).toEqual(
      [...OK_5, ...OK_5.map((l) => l.replace(" 1 ", " 3 "))].sort(),
    );
    const [announced = "", left = ""] = apps
      .map(({ text }) => text)
      .sort((a) => (a.endsWith("hello") ? 1 : -1));
    expect(announced).toEndWith("\r\n\r\n5\r\nhello\r\n0\r\nx-end: 1\r\n\r\n");
    expect(announced).not.toContain("content-length");
    expect(left).toContain("content-length: 5\r\n");
  });

  test("gets chunks as data, interim responses, and trailers at the end", () => {
    const head = "HTTP/1.1 103 Early Hints\r\nlink: a\r\n\r\nHTTP/1.1 200 OK\r\n";
    const body =
      "transfer-encoding: chunked\r\nConnection: x-hop\r\nX-Hop: 1\r\nX-Kept: 2\r\n\r\n2\r\nhi\r\n0\r\nX-Sum: 7\r\n\r\n";
    expect(getFrames(meshResponding(head + body))).toEqual([
      "HEADERS 1 :status=103 link=a",
      "HEADERS 1 :status=200 x-kept=2",
      "DATA 1 hi",
      "HEADERS 1 x-sum=7 END",
    ]);
  });

  test("gets responses without content as such", () => {
    expect(getFrames(meshResponding("HTTP/1.1 204 No\r\n\r\n"))).toEqual([
      "HEADERS 1 :status=204 END",
    ]);
    expect(getFrames(meshResponding("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"))).toEqual([
      "HEADERS 1 :status=200 content-length=0 END",
    ]);
  });

  test("has its cookie fields joined into one for the app, RFC 9113 8.2.3", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, () => ok());
    const client = dial(mesh);
    client.headers(1, [...GET_FIELDS, ["cookie", "a=1"], ["x", "y"], ["cookie", "b=2"]]);
    settle(mesh);
    expect(apps[0]?.text).toContain("cookie: a=1; b=2\r\nx: y\r\n");
  });

  test("can send and receive large bodies within the windows of both ends", () => {
    const big = "x".repeat(300_000);
    for (const splits of [false, true]) {
      const mesh = new MeshFixture({ network: { splits }, seed: 5 });
      app(mesh, (end) =>
        end.text.length > 300_000 && end.text.endsWith("0\r\n\r\n") ? ok(big) : undefined,
      );
      const client = dial(mesh);
      client.headers(1, POST_FIELDS, false);
      let sent = 0;
      for (let round = 0; sent < big.length && round < 400; round++) {
        const allowed = Math.min(
          65_535 + (client.credit.get(1) ?? 0) - sent,
          65_535 + (client.credit.get(0) ?? 0) - sent,
          16_384,
          big.length - sent,
        );
        if (allowed > 0) client.data(1, big.slice(0, allowed), sent + allowed === big.length);
        sent += allowed;
        settle(mesh, 20);
      }
      settle(mesh, 3_000);
      const lines = client.take();
      const received = lines
        .filter((line) => line.startsWith("DATA 1"))
        .map((line) => line.split(" ")[2] ?? "");
      expect(received.join("")).toBe(big);
      expect(lines.at(-1)).toEndWith(" END");
    }
  });

  test("has only one stream blocked by that stream's full window", () => {
    const mesh = meshResponding(ok("y".repeat(100_000)));
    const client = dial(mesh);
    client.isPolite = false;
    client.word(FRAME.windowUpdate, 0, 1_000_000);
    client.headers(1, GET_FIELDS);
    settle(mesh);
    const bytes = (lines: string[], id: number) =>
      lines.reduce(
        (sum, line) =>
          sum + (line.startsWith(`DATA ${id} `) ? (line.split(" ")[2]?.length ?? 0) : 0),
        0,
      );
    const first = client.take();
    expect(bytes(first, 1)).toBe(65_535);
    client.headers(3, GET_FIELDS);
    settle(mesh);
    expect(bytes(client.take(), 3)).toBe(65_535);
    client.word(FRAME.windowUpdate, 1, 40_000);
    settle(mesh);
    expect(bytes(client.take(), 1)).toBe(100_000 - 65_535);
    // A smaller initial window makes the remaining window negative (RFC 9113 6.9.2).
    client.setting(SETTING.initialWindowSize, 10);
    client.headers(5, GET_FIELDS);
    settle(mesh);
    expect(bytes(client.take(), 5)).toBe(10);
  });
});

describe("an HTTP/2 app", () => {
  const http2Mesh = (options: FixtureOptions = {}): { mesh: MeshFixture; apps: Http2End[] } => {
    const mesh = new MeshFixture(options);
    const [port] = serverWorkload().ports;
    if (port === undefined) throw new Error("the fixture has a port");
    mesh.swapServer({
      workloads: [serverWorkload({ ports: [{ ...port, wireProtocol: "http2" }] })],
    });
    const apps: Http2End[] = [];
    mesh.server.network.listen(8080, (stream) => apps.push(new Http2End("server").attach(stream)));
    return { mesh, apps };
  };

  test("receives requests in HTTP/2 over one connection", () => {
    const { mesh, apps } = http2Mesh();
    const client = dial(mesh);
    client.headers(1, [...GET_FIELDS, ["te", "trailers"]]);
    settle(mesh, 20);
    client.headers(3, POST_FIELDS, false);
    client.data(3, "abc");
    settle(mesh, 20);
    const [getFrames] = apps;
    expect(apps).toHaveLength(1);
    const seen = getFrames?.take().join("\n") ?? "";
    expect(seen).toMatch(
      /^(SETTINGS ACK\n)?HEADERS 1 :method=GET :scheme=http :path=\/a\?b=c :authority=server te=trailers /,
    );
    expect(seen).toContain(`URI=${CLIENT_ID} END`);
    expect(seen).toContain("HEADERS 3 :method=POST");
    expect(seen).toContain("DATA 3 abc");
    // Responds while the request is still streaming, in both directions at once, and with trailers.
    getFrames?.headers(
      3,
      [
        [":status", "200"],
        ["content-type", "application/grpc"],
      ],
      false,
    );
    getFrames?.data(3, "one");
    settle(mesh, 20);
    expect(client.take()).toEqual([
      "HEADERS 3 :status=200 content-type=application/grpc",
      "DATA 3 one",
    ]);
    client.data(3, "more", true);
    settle(mesh, 20);
    expect(getFrames?.take()).toEqual(["DATA 3 more END"]);
    getFrames?.headers(3, [["grpc-status", "0"]]);
    getFrames?.headers(1, [
      [":status", "200"],
      ["grpc-status", "5"],
    ]);
    settle(mesh, 20);
    expect(client.take().sort()).toEqual([
      "HEADERS 1 :status=200 grpc-status=5 content-length=0 END",
      "HEADERS 3 grpc-status=0 END",
    ]);
  });

  test("receives the scheme and authority of a proxy in front of the mesh, including a missing authority", () => {
    const { mesh, apps } = http2Mesh();
    const client = dial(mesh);
    // As sent by HAProxy 2.6 with `server ... proto h2`, and by its health check.
    client.headers(1, [
      [":method", "GET"],
      [":scheme", "https"],
      [":path", "/"],
      ["host", "a"],
    ]);
    settle(mesh, 20);
    client.headers(3, [
      [":method", "OPTIONS"],
      [":scheme", "https"],
      [":path", "/"],
    ]);
    settle(mesh, 20);
    const heads = apps[0]?.take().filter((line) => line.startsWith("HEADERS")) ?? [];
    expect(heads.map((line) => line.replace(/ x-.*/, ""))).toEqual([
      "HEADERS 1 :method=GET :scheme=https :path=/ :authority=a",
      "HEADERS 3 :method=OPTIONS :scheme=https :path=/",
    ]);
    expect(heads.join()).not.toContain("x-ironmesh-scheme");
  });

  test("may send a content-length and still send trailers, which carry the gRPC status", () => {
    const { mesh, apps } = http2Mesh();
    const client = dial(mesh);
    client.headers(1, POST_FIELDS);
    settle(mesh, 20);
    const head = [
      [":status", "200"],
      ["content-type", "application/grpc"],
      ["content-length", "2"],
    ];
    apps[0]?.headers(1, head as [string, string][], false);
    apps[0]?.data(1, "ok");
    apps[0]?.headers(1, [["grpc-status", "0"]]);
    settle(mesh);
    expect(client.take()).toEqual([
      "HEADERS 1 :status=200 content-type=application/grpc",
      "DATA 1 ok",
      "HEADERS 1 grpc-status=0 END",
    ]);
  });

  test("may end a stream long after its complete response, without blocking the next request", () => {
    const { mesh, apps } = http2Mesh();
    const client = dial(mesh);
    client.headers(1, GET_FIELDS);
    settle(mesh, 20);
    apps[0]?.headers(
      1,
      [
        [":status", "200"],
        ["content-length", "2"],
      ],
      false,
    );
    apps[0]?.data(1, "ok");
    settle(mesh, 20);
    client.headers(3, GET_FIELDS);
    settle(mesh, 20);
    expect(apps[0]?.take().filter((line) => line.startsWith("HEADERS 3"))).toHaveLength(1);
    apps[0]?.data(1, "", true);
    apps[0]?.headers(3, [[":status", "204"]]);
    settle(mesh);
    expect(client.take()).toEqual([
      "HEADERS 1 :status=200 content-length=2",
      "DATA 1 ok END",
      "HEADERS 3 :status=204 END",
    ]);
  });

  test("gets a client's reset, and its own reset reaches the client", () => {
    const { mesh, apps } = http2Mesh();
    const client = dial(mesh);
    client.headers(1, POST_FIELDS, false);
    settle(mesh, 20);
    client.word(FRAME.rstStream, 1, CODE.cancel);
    settle(mesh, 20);
    expect(apps[0]?.take()).toContain(`RST 1 ${CODE.cancel}`);
    client.headers(3, GET_FIELDS);
    settle(mesh, 20);
    apps[0]?.headers(3, [[":status", "200"]], false);
    settle(mesh, 20);
    apps[0]?.word(FRAME.rstStream, 3, CODE.internalError);
    settle(mesh, 20);
    expect(client.take()).toEqual(["HEADERS 3 :status=200", `RST 3 ${CODE.internalError}`]);
    expect(mesh.server.count("istio_requests_total", { response_flags: "UC" })).toBe(1);
  });

  test("has malformed responses replaced by 502 or 503, and counted", () => {
    for (const [fields, reason] of [
      [[["x-a", "1"]], "pseudo_field"],
      [[[":status", "101"]], "pseudo_field"],
      [
        [
          [":status", "200"],
          ["X-A", "1"],
        ],
        "field_name",
      ],
      [
        [
          [":status", "200"],
          ["x-a", "1\r\nx-b: 2"],
        ],
        "field_value",
      ],
      [
        [
          [":status", "200"],
          ["connection", "close"],
        ],
        "connection_field",
      ],
      [
        [
          [":status", "200"],
          ["content-length", "3"],
        ],
        "content_length",
      ],
    ] as const) {
      const { mesh, apps } = http2Mesh();
      const client = dial(mesh);
      client.headers(1, POST_FIELDS);
      settle(mesh, 20);
      apps[0]?.headers(1, fields);
      settle(mesh);
      expect(client.take()[0]).toMatch(/^HEADERS 1 :status=50[23] /);
      expect(mesh.server.count("ironmesh_http2_refused_total", { reason })).toBe(1);
    }
  });

  test("that sends GOAWAY finishes its streams, and the next request uses a new connection", () => {
    const { mesh, apps } = http2Mesh();
    const client = dial(mesh);
    client.headers(1, GET_FIELDS);
    settle(mesh, 20);
    const payload = new Uint8Array(8);
    payload[3] = 1;
    apps[0]?.frame(FRAME.goaway, 0, 0, payload);
    settle(mesh, 20);
    client.headers(3, GET_FIELDS);
    settle(mesh, 20);
    expect(apps).toHaveLength(2);
    apps[1]?.headers(1, [[":status", "204"]]);
    apps[0]?.headers(1, [[":status", "204"]]);
    settle(mesh);
    expect(client.take().sort()).toEqual([
      "HEADERS 1 :status=204 END",
      "HEADERS 3 :status=204 END",
    ]);
    expect(apps[0]?.isClosed).toBe(true);
  });

  test("gets a large POST again that has crossed its GOAWAY", () => {
    const { mesh, apps } = http2Mesh();
    mesh.server.network.listen(8080, (stream) => {
      const app = new Http2End("server").attach(stream);
      app.isPolite = apps.push(app) > 1;
    });
    const client = new TextEnd();
    client.attach(mesh.client.dialOut({ address: VIP, port: 80 }, client));
    settle(mesh, 20);
    client.send(
      `POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 300000\r\n\r\n${"x".repeat(300_000)}`,
    );
    settle(mesh, 200);
    apps[0]?.frame(FRAME.goaway, 0, 0, new Uint8Array(8));
    settle(mesh, 200);
    const data = apps[1]?.take().filter((frame) => frame.startsWith("DATA"));
    expect([data?.join().match(/x/g)?.length, client.text]).toEqual([300_000, ""]);
  });

  test("gets no more concurrent streams than it allows, and the others use further connections", () => {
    const { mesh, apps } = http2Mesh();
    mesh.server.network.listen(8080, (stream) => {
      const one = new Http2End("server").attach(stream);
      one.setting(SETTING.maxConcurrentStreams, 1);
      apps.push(one);
    });
    const client = dial(mesh);
    client.headers(1, GET_FIELDS);
    settle(mesh, 40);
    client.headers(3, GET_FIELDS);
    client.headers(5, GET_FIELDS);
    settle(mesh, 40);
    const heads = apps.map((app) => app.take().filter((line) => line.startsWith("HEADERS")).length);
    expect(heads).toEqual([1, 1, 1]);
    for (const app of apps.slice(1)) app.headers(1, [[":status", "204"]]);
    settle(mesh, 40);
    expect(client.take().sort()).toEqual([
      "HEADERS 3 :status=204 END",
      "HEADERS 5 :status=204 END",
    ]);
  });

  test("without an agent is dialled in HTTP/2 if its port declares that", () => {
    const mesh = new MeshFixture();
    const apps: Http2End[] = [];
    mesh.fabric
      .host("10.0.0.9")
      .listen(8080, (stream) => apps.push(new Http2End("server").attach(stream)));
    const [port] = service().ports;
    if (port === undefined) throw new Error("the fixture has a port");
    const base = mesh.client.plane.view?.snapshot.endpoints[0];
    if (base === undefined) throw new Error("the fixture has an endpoint");
    mesh.swapClient({
      services: [service({ ports: [{ ...port, wireProtocol: "http2" }] })],
      endpoints: [{ ...base, address: "10.0.0.9", mesh: undefined }],
    });
    dial(mesh).headers(1, GET_FIELDS);
    settle(mesh);
    expect(apps[0]?.take().join()).toContain("HEADERS 1 :method=GET");
  });
});

describe("malformed requests, RFC 9113 8.1.1", () => {
  test.each([
    ["an upper-case name", [...GET_FIELDS, ["X-A", "1"]], "field_name"],
    ["no name", [...GET_FIELDS, ["", "1"]], "field_name"],
    ["a colon in a name", [...GET_FIELDS, ["x:a", "1"]], "field_name"],
    ["CRLF in a value", [...GET_FIELDS, ["x-a", "1\r\nx-evil: 2"]], "field_value"],
    ["a NUL in a value", [...GET_FIELDS, ["x-a", "1\0"]], "field_value"],
    ["leading whitespace in a value", [...GET_FIELDS, ["x-a", " 1"]], "field_value"],
    ["connection", [...GET_FIELDS, ["connection", "close"]], "connection_field"],
    ["transfer-encoding", [...GET_FIELDS, ["transfer-encoding", "chunked"]], "connection_field"],
    ["upgrade", [...GET_FIELDS, ["upgrade", "websocket"]], "connection_field"],
    ["keep-alive", [...GET_FIELDS, ["keep-alive", "1"]], "connection_field"],
    ["proxy-connection", [...GET_FIELDS, ["proxy-connection", "1"]], "connection_field"],
    ["te with a value other than trailers", [...GET_FIELDS, ["te", "gzip"]], "connection_field"],
    ["no method", GET_FIELDS.slice(1), "pseudo_field"],
    ["no path", GET_FIELDS.filter(([name]) => name !== ":path"), "pseudo_field"],
    ["no scheme", GET_FIELDS.filter(([name]) => name !== ":scheme"), "pseudo_field"],
    ["two methods", [GET_FIELDS[0], ...GET_FIELDS], "pseudo_field"],
    [
      "a pseudo-header field after a regular field",
      [...GET_FIELDS.slice(0, 3), ["x", "y"], [":authority", "a"]],
      "pseudo_field",
    ],
    ["a status", [...GET_FIELDS, [":status", "200"]], "pseudo_field"],
    ["an unknown pseudo-header field", [...GET_FIELDS, [":protocol", "websocket"]], "pseudo_field"],
    [
      "an empty path",
      [...GET_FIELDS.slice(0, 2), [":path", ""], [":authority", "a"]],
      "pseudo_field",
    ],
    [
      "a path with a space",
      [...GET_FIELDS.slice(0, 2), [":path", "/a b"], [":authority", "a"]],
      "pseudo_field",
    ],
    [
      "a path that is a URI",
      [...GET_FIELDS.slice(0, 2), [":path", "http://a/"], [":authority", "a"]],
      "pseudo_field",
    ],
    ["a method with a space", [[":method", "GET /x"], ...GET_FIELDS.slice(1)], "pseudo_field"],
    [
      "CRLF in the authority",
      [...GET_FIELDS.slice(0, 3), [":authority", "a\r\nx: y"]],
      "pseudo_field",
    ],
    ["a host that differs from :authority", [...GET_FIELDS, ["host", "other"]], "host"],
    ["two hosts", [...GET_FIELDS.slice(0, 3), ["host", "a"], ["host", "a"]], "host"],
    [
      "a non-zero content-length without a body",
      [...GET_FIELDS, ["content-length", "1"]],
      "content_length",
    ],
    ["a content-length with a sign", [...GET_FIELDS, ["content-length", "+1"]], "content_length"],
    [
      "two lengths",
      [...GET_FIELDS, ["content-length", "0"], ["content-length", "0"]],
      "content_length",
    ],
    ["CONNECT with a path", [[":method", "CONNECT"], ...GET_FIELDS.slice(1)], "pseudo_field"],
  ] as const)("%s: the stream is reset, and the connection stays open", (_, fields, reason) => {
    const mesh = meshResponding();
    const client = dial(mesh);
    client.headers(1, fields as typeof GET_FIELDS);
    client.headers(3, GET_FIELDS);
    settle(mesh);
    expect(client.take()).toEqual([
      `RST 1 ${CODE.protocolError}`,
      ...OK_5.map((line) => line.replace(" 1 ", " 3 ")),
    ]);
    expect(refused(mesh, reason)).toBe(1);
  });

  test("a body that does not match its content-length, or invalid trailers, reset the stream", () => {
    const mesh = meshResponding();
    const client = dial(mesh);
    const withLength = [...POST_FIELDS, ["content-length", "3"]] as const;
    client.headers(1, withLength, false);
    client.data(1, "abcd");
    client.headers(3, withLength, false);
    client.data(3, "ab", true);
    client.headers(5, withLength, false);
    client.data(5, "ab");
    client.headers(5, [["x-end", "1"]]);
    client.headers(7, POST_FIELDS, false);
    client.headers(7, [[":path", "/"]]);
    client.headers(9, POST_FIELDS, false);
    client.headers(9, [["x-end", "1"]], false);
    settle(mesh);
    expect(client.take()).toEqual([
      `RST 1 ${CODE.protocolError}`,
      `RST 3 ${CODE.protocolError}`,
      `RST 5 ${CODE.protocolError}`,
      `RST 7 ${CODE.protocolError}`,
      `RST 9 ${CODE.protocolError}`,
    ]);
    expect(mesh.server.count("istio_requests_total", { response_code: "200" })).toBe(0);
  });

  test("a well-formed but unsupported request gets 400: another scheme, or CONNECT", () => {
    const mesh = meshResponding();
    const client = dial(mesh);
    client.headers(1, [GET_FIELDS[0] ?? ["", ""], [":scheme", "ftp"], ...GET_FIELDS.slice(2)]);
    client.headers(3, [
      [":method", "CONNECT"],
      [":authority", "server:80"],
    ]);
    settle(mesh);
    const heads = client.take().filter((line) => line.startsWith("HEADERS"));
    expect(heads).toHaveLength(2);
    for (const head of heads) expect(head).toContain(":status=400");
  });

  test("500 cookies count as one field", () => {
    const mesh = meshResponding();
    const client = dial(mesh);
    const cookies = Array.from({ length: 500 }, (_, i) => ["cookie", `c${i}=1`] as const);
    client.headers(1, [...GET_FIELDS, ...cookies]);
    settle(mesh);
    expect(client.take()).toContain("DATA 1 hello END");
  });

  test("too many fields get 431, and the next stream is served", () => {
    const mesh = meshResponding();
    const client = dial(mesh);
    client.headers(1, [
      ...GET_FIELDS,
      ...Array.from({ length: 120 }, (_, i) => [`x-${i}`, "1"] as const),
    ]);
    client.headers(3, [
      ...GET_FIELDS,
      ...Array.from({ length: 100 }, (_, i) => [`x-${i}`, "1"] as const),
    ]);
    client.headers(5, GET_FIELDS);
    settle(mesh);
    const seen = client.take();
    expect(seen.filter((line) => line.includes(":status=431"))).toHaveLength(2);
    expect(seen).toContain("DATA 5 hello END");
  });
});

describe("connection errors", () => {
  const data = new Uint8Array(3);
  const block = blockOf(GET_FIELDS);
  const cases: readonly (readonly [string, (client: Http2End) => void, number])[] = [
    [
      "a frame above the maximum frame size",
      (c) => c.frame(FRAME.data, 0, 1, new Uint8Array(16_385)),
      CODE.frameSizeError,
    ],
    ["DATA on stream 0", (c) => c.frame(FRAME.data, 0, 0, data), CODE.protocolError],
    ["DATA on an idle stream", (c) => c.frame(FRAME.data, 0, 1, data), CODE.protocolError],
    [
      "padding that is longer than its frame",
      (c) => c.frame(FRAME.headers, FLAG.padded | FLAG.endHeaders, 1, Uint8Array.from([9, 1])),
      CODE.protocolError,
    ],
    ["HEADERS on stream 0", (c) => c.headers(0, GET_FIELDS), CODE.protocolError],
    ["HEADERS on an even stream id", (c) => c.headers(2, GET_FIELDS), CODE.protocolError],
    [
      "a stream id below an earlier one",
      (c) => {
        c.headers(5, GET_FIELDS);
        c.headers(3, GET_FIELDS);
      },
      CODE.protocolError,
    ],
    [
      "an invalid header block",
      (c) => c.frame(FRAME.headers, FLAG.endHeaders, 1, Uint8Array.from([0x80])),
      CODE.compressionError,
    ],
    [
      "CONTINUATION without HEADERS",
      (c) => c.frame(FRAME.continuation, FLAG.endHeaders, 1, block),
      CODE.protocolError,
    ],
    [
      "another frame within a header block",
      (c) => {
        c.frame(FRAME.headers, 0, 1, block);
        c.frame(FRAME.ping, 0, 0, new Uint8Array(8));
      },
      CODE.protocolError,
    ],
    [
      "CONTINUATION on another stream",
      (c) => {
        c.frame(FRAME.headers, 0, 1, block);
        c.frame(FRAME.continuation, 4, 3, block);
      },
      CODE.protocolError,
    ],
    ["SETTINGS on a stream", (c) => c.frame(FRAME.settings, 0, 1), CODE.protocolError],
    [
      "SETTINGS with an invalid length",
      (c) => c.frame(FRAME.settings, 0, 0, data),
      CODE.frameSizeError,
    ],
    [
      "a SETTINGS ACK with a payload",
      (c) => c.frame(FRAME.settings, FLAG.ack, 0, new Uint8Array(6)),
      CODE.frameSizeError,
    ],
    [
      "INITIAL_WINDOW_SIZE above the maximum",
      (c) => c.setting(SETTING.initialWindowSize, 0x8000_0000),
      CODE.flowControlError,
    ],
    [
      "MAX_FRAME_SIZE below the minimum",
      (c) => c.setting(SETTING.maxFrameSize, 100),
      CODE.protocolError,
    ],
    ["ENABLE_PUSH other than 0 or 1", (c) => c.setting(SETTING.enablePush, 2), CODE.protocolError],
    [
      "PUSH_PROMISE",
      (c) => c.frame(FRAME.pushPromise, 4, 1, new Uint8Array(5)),
      CODE.protocolError,
    ],
    ["PING on a stream", (c) => c.frame(FRAME.ping, 0, 1, new Uint8Array(8)), CODE.protocolError],
    ["PING with an invalid length", (c) => c.frame(FRAME.ping, 0, 0, data), CODE.frameSizeError],
    [
      "GOAWAY on a stream",
      (c) => c.frame(FRAME.goaway, 0, 1, new Uint8Array(8)),
      CODE.protocolError,
    ],
    ["RST_STREAM on an idle stream", (c) => c.word(FRAME.rstStream, 1, 0), CODE.protocolError],
    [
      "RST_STREAM with an invalid length",
      (c) => c.frame(FRAME.rstStream, 0, 1, data),
      CODE.frameSizeError,
    ],
    [
      "PRIORITY on stream 0",
      (c) => c.frame(FRAME.priority, 0, 0, new Uint8Array(5)),
      CODE.protocolError,
    ],
    [
      "WINDOW_UPDATE with an invalid length",
      (c) => c.frame(FRAME.windowUpdate, 0, 0, data),
      CODE.frameSizeError,
    ],
    [
      "WINDOW_UPDATE with an increment of 0",
      (c) => c.word(FRAME.windowUpdate, 0, 0),
      CODE.protocolError,
    ],
    [
      "WINDOW_UPDATE that overflows the window",
      (c) => c.word(FRAME.windowUpdate, 0, 0x7fff_ffff),
      CODE.flowControlError,
    ],
    [
      "WINDOW_UPDATE on an idle stream",
      (c) => c.word(FRAME.windowUpdate, 7, 1),
      CODE.protocolError,
    ],
  ];
  test.each(cases)("%s", (_, make, code) => {
    const mesh = meshResponding();
    const client = dial(mesh);
    make(client);
    settle(mesh, 2_000);
    expect(
      client
        .take()
        .filter((line) => line.startsWith("GOAWAY"))
        .map((line) => Number(line.split(" ")[2])),
    ).toEqual([code]);
    expect(client.isClosed).toBe(true);
    expect(mesh.client.plane.openConnections).toBe(0);
  });

  test("more data than the windows allow resets the stream", () => {
    const mesh = new MeshFixture();
    mesh.server.network.listen(8080, (stream) => stream.pause());
    const client = dial(mesh);
    client.headers(1, POST_FIELDS, false);
    for (let i = 0; i < 80; i++) client.frame(FRAME.data, 0, 1, new Uint8Array(16_384));
    settle(mesh, 500);
    expect(refused(mesh, "flow_control")).toBe(1);
    expect(client.take()).toEqual([`RST 1 ${CODE.flowControlError}`]);
  });

  test("a connection without the client preface is closed", () => {
    const mesh = meshResponding();
    const client = new Http2End("client");
    client.attach(mesh.client.dialOut(TO, client));
    settle(mesh, 20);
    const other = new Http2End("server"); // Sends no preface.
    other.attach(mesh.client.dialOut(TO, other));
    settle(mesh);
    expect(other.isClosed).toBe(true);
    expect(client.isClosed).toBe(false);
  });
});

describe("floods", () => {
  const flooded = (make: (client: Http2End, mesh: MeshFixture) => void, reason: string): void => {
    const mesh = meshResponding();
    const client = dial(mesh);
    make(client, mesh);
    settle(mesh, 2_000);
    expect(refused(mesh, reason)).toBe(1);
    expect(client.isClosed).toBe(true);
    expect(mesh.client.plane.openConnections).toBe(0);
  };

  test("rapid reset", () =>
    flooded((client) => {
      for (let id = 1; id < 2_400; id += 2) {
        client.headers(id, GET_FIELDS);
        client.word(FRAME.rstStream, id, CODE.cancel);
      }
    }, "rapid_reset"));

  test("MadeYouReset: repeated stream errors", () =>
    flooded((client) => {
      for (let id = 1; id < 2_400; id += 2) {
        client.headers(id, GET_FIELDS);
        client.word(FRAME.windowUpdate, id, 0);
      }
    }, "made_you_reset"));

  test("SETTINGS, PING, PRIORITY, empty DATA and unknown frames", () => {
    for (const [reason, send] of [
      ["settings_flood", (client: Http2End) => client.frame(FRAME.settings, 0, 0)],
      ["ping_flood", (client: Http2End) => client.frame(FRAME.ping, 0, 0, new Uint8Array(8))],
      [
        "priority_flood",
        (client: Http2End) => client.frame(FRAME.priority, 0, 1, new Uint8Array(5)),
      ],
      ["empty_data", (client: Http2End) => client.frame(FRAME.data, 0, 1)],
      ["unknown_frames", (client: Http2End) => client.frame(99, 0, 1)],
    ] as const)
      flooded((client) => {
        client.headers(1, POST_FIELDS, false);
        for (let i = 0; i < 12_000; i++) send(client);
      }, reason);
  });

  test("endless CONTINUATION frames", () =>
    flooded((client) => {
      client.frame(FRAME.headers, 0, 1);
      for (let i = 0; i < 40; i++) client.frame(FRAME.continuation, 0, 1);
    }, "continuations"));

  test("streams beyond the limit are refused, and the others served", () => {
    const mesh = new MeshFixture();
    app(mesh, () => undefined);
    const client = dial(mesh);
    for (let id = 1; id <= 601; id += 2) client.headers(id, GET_FIELDS);
    settle(mesh);
    expect(client.take().filter((line) => line.endsWith(` ${CODE.refusedStream}`))).toHaveLength(
      51,
    );
  });

  test("streams of a client that sends requests but reads nothing are reset after the idle timeout", () => {
    const mesh = meshResponding(ok("z".repeat(1_000)), { config: { streamIdleTimeoutMs: 5_000 } });
    const client = dial(mesh);
    client.isPolite = false;
    client.setting(SETTING.initialWindowSize, 0);
    for (let id = 1; id < 400; id += 2) client.headers(id, GET_FIELDS);
    settle(mesh, 20_000);
    expect(client.take().filter((line) => line.startsWith("RST"))).toHaveLength(200);
    expect(mesh.client.plane.openConnections).toBe(1);
  });

  test("an unfinished head closes the connection after the header timeout", () => {
    for (const begin of [
      (client: Http2End) => client.frame(FRAME.headers, 0, 1, blockOf(GET_FIELDS)),
      (client: Http2End) => client.end.send(Uint8Array.from([0, 0])),
    ]) {
      const mesh = meshResponding();
      const client = dial(mesh);
      begin(client);
      settle(mesh, 959_000);
      expect(client.isClosed).toBe(false);
      settle(mesh, 2_000);
      expect(client.isClosed).toBe(true);
      expect(refused(mesh, "slow_head")).toBe(1);
    }
  });
});

describe("the end of a connection", () => {
  test("a drain sends GOAWAY, finishes open streams, and closes the connection", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, () => undefined);
    const client = dial(mesh);
    client.headers(1, GET_FIELDS);
    settle(mesh, 20);
    mesh.client.plane.drain.start();
    settle(mesh, 20);
    expect(client.take()).toEqual([`GOAWAY ${0x7fff_ffff} 0`, "GOAWAY 1 0"]);
    expect(client.isClosed).toBe(false);
    for (const one of apps) one.send(ok());
    settle(mesh, 2_000);
    expect(client.take()).toEqual(OK_5);
    expect(client.isClosed).toBe(true);
    expect(mesh.client.plane.openConnections).toBe(0);
  });

  test("an idle connection is closed with GOAWAY", () => {
    const mesh = meshResponding(ok(), { config: { idleTimeoutMs: 1_000 } });
    const client = dial(mesh);
    client.headers(1, GET_FIELDS);
    settle(mesh, 100);
    client.take();
    settle(mesh, 5_000);
    expect(client.take()[0]).toStartWith("GOAWAY");
    expect(client.isClosed).toBe(true);
  });

  test("a PING is acknowledged", () => {
    const mesh = meshResponding();
    const client = dial(mesh);
    client.frame(FRAME.ping, 0, 0, new Uint8Array(8).fill(7));
    settle(mesh);
    expect(client.take()).toEqual(["PONG"]);
  });

  test("a client that resets its connection leaks nothing", () => {
    const mesh = new MeshFixture();
    app(mesh, () => undefined);
    const client = dial(mesh);
    for (let id = 1; id < 40; id += 2) client.headers(id, GET_FIELDS);
    settle(mesh, 20);
    client.end.stream?.reset();
    settle(mesh);
    expect(mesh.client.plane.openConnections).toBe(0);
    expect(mesh.server.plane.openConnections).toBe(0);
    expect(mesh.client.count("istio_requests_total", { response_flags: "DC" })).toBe(20);
  });
});
