// Tests a WebSocket over HTTP/2 through two agents. It must behave like the tunnel of an HTTP/1.1
// Upgrade.
import { describe, expect, test } from "bun:test";
import { createHash } from "node:crypto";
import { CODE, SETTING } from "#agent/protocol/http2/frames/frame.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, settle, withRoute } from "#test/support/http/http-conversation.ts";
import { type Fields, GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import { MeshFixture, NO_HEADERS, serverWorkload, VIP } from "#test/support/mesh/mesh-fixture.ts";
import { MovingMesh } from "#test/support/mesh/moving-mesh.ts";

const FIELDS: Fields = [
  [":method", "CONNECT"],
  [":protocol", "websocket"],
  ...GET_FIELDS.slice(1),
  ["x-as", "b"],
];

function dial(mesh: MeshFixture): Http2End {
  const end = new Http2End("client");
  end.attach(mesh.client.dialOut({ address: VIP, port: 80 }, end));
  end.headers(1, FIELDS, false);
  settle(mesh);
  return end;
}

const switched = (head: string): string => {
  const key = /sec-websocket-key: (.*)\r\n/.exec(head)?.[1] ?? "";
  const hash = createHash("sha1").update(`${key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`);
  return `HTTP/1.1 101 X\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-accept: ${hash.digest("base64")}\r\n\r\n`;
};
const webSocketApp = (mesh: MeshFixture) =>
  app(mesh, (end) => (end.text.endsWith("\r\n\r\n") ? switched(end.take()) : undefined));

const onlyFor = (value: string) => {
  const when = [{ key: { is: "header", name: "x-as" } as const, values: [value] }];
  const rules = [{ from: [], to: [{ methods: ["GET"] }], when }];
  return {
    workloads: [
      serverWorkload({ authorization: { deny: [], allow: [{ policy: "default/p", rules }] } }),
    ],
  };
};
const headers = (end: Http2End): string[] =>
  end.take().filter((line) => /^HEADERS|^RST/.test(line));

describe("a WebSocket over HTTP/2", () => {
  test("is recorded by both agents as the GET that became a tunnel", () => {
    const mesh = new MeshFixture({ accessLog: "on" });
    webSocketApp(mesh);
    const client = dial(mesh);
    expect(headers(client)).toEqual(["HEADERS 1 :status=200"]);
    client.data(1, "ping");
    settle(mesh);
    for (const [side, reporter, protocol] of [
      [mesh.client, "source", "HTTP/2"],
      [mesh.server, "destination", "HTTP/1.1"],
    ] as const) {
      expect(side.count("istio_requests_total", { reporter, response_code: "101" })).toBe(1);
      expect(side.records()).toMatchObject([
        { method: "GET", path: "/a?b=c", protocol, response_code: 101 },
      ]);
    }
  });

  test("reaches an HTTP/2 app that supports extended CONNECT as a WebSocket", () => {
    const mesh = new MeshFixture();
    const [port] = serverWorkload().ports;
    if (port === undefined) throw new Error("the fixture has a port");
    mesh.swapServer({
      workloads: [serverWorkload({ ports: [{ ...port, wireProtocol: "http2" }] })],
    });
    const apps: Http2End[] = [];
    mesh.server.network.listen(8080, (stream) => {
      const end = new Http2End("server", true);
      end.setting(SETTING.enableConnectProtocol, 1);
      apps.push(end.attach(stream));
    });
    const client = dial(mesh);
    const [, request = ""] = apps[0]?.take() ?? [];
    expect(request).toStartWith("HEADERS 1 :method=CONNECT :protocol=websocket ");
    apps[0]?.headers(1, [[":status", "200"]], false);
    apps[0]?.data(1, "hello");
    settle(mesh);
    client.data(1, "bye", true);
    settle(mesh);
    expect(client.take()).toContain("DATA 1 hello");
    const received = apps[0]?.take().join() ?? "";
    expect(received).toContain("DATA 1 bye");
    expect(received).toEndWith(" END");
    apps[0]?.word(3, 1, CODE.cancel);
    settle(mesh);
    expect(client.take()).toEqual([`RST 1 ${CODE.cancel}`]);
    expect(mesh.server.plane.openConnections).toBe(0);
  });

  test("is authorized as a GET, and reset when a new policy denies it", () => {
    const mesh = new MeshFixture();
    const apps = webSocketApp(mesh);
    mesh.swapServer(onlyFor("b"));
    const client = dial(mesh);
    expect(headers(client)).toEqual(["HEADERS 1 :status=200"]);
    mesh.swapServer(onlyFor("c"));
    settle(mesh);
    expect(client.take()).toEqual([`RST 1 ${CODE.cancel}`]);
    expect(apps[0]?.closed).toEqual({ is: "failed", code: "ECONNRESET" });
  });

  test("that policy denies gets 403, and its stream ends", () => {
    const mesh = new MeshFixture();
    webSocketApp(mesh);
    mesh.swapServer(onlyFor("c"));
    const seen = headers(dial(mesh));
    expect(seen[0]).toStartWith("HEADERS 1 :status=403 ");
    expect(seen[1]).toBe(`RST 1 ${CODE.noError}`);
  });

  test("with a direct 2xx response is reset, because its client would assume a tunnel", () => {
    const mesh = withRoute({
      name: "r",
      matches: [],
      headers: NO_HEADERS,
      action: { is: "direct", status: 200, body: "teapot" },
    });
    expect(headers(dial(mesh))).toEqual([`RST 1 ${CODE.internalError}`]);
  });
});

describe("a WebSocket over HTTP/2 whose destination agent restarts", () => {
  function connect() {
    const mesh = new MovingMesh({ protocol: "http", network: { windowBytes: 1_000 } });
    const server = new TextEnd();
    mesh.fabric.host("10.0.0.2").listen(8080, (stream) => server.attach(stream));
    const { stream } = mesh.caller.connect({ address: VIP, port: 80 });
    if (stream === undefined) throw new Error("the client has a stream");
    const client = new Http2End("client").attach(stream);
    client.headers(1, FIELDS, false);
    mesh.pass(100);
    server.send(switched(server.take()));
    mesh.pass(100);
    return { mesh, client, server };
  }

  test("loses no bytes if the client finishes and disconnects meanwhile", () => {
    const { mesh, client, server } = connect();
    server.end();
    server.stream?.pause();
    client.data(1, "x".repeat(10_000));
    mesh.pass(500);
    mesh.called.restart(500);
    mesh.pass(200);
    client.data(1, "", true);
    client.end.end();
    server.stream?.resume();
    mesh.pass(30_000);
    expect([server.text.length, server.closed, mesh.leftovers]).toEqual([
      10_000,
      { is: "ended" },
      0,
    ]);
  });

  test("is reset at the app soon if the client resets it meanwhile", () => {
    const { mesh, client, server } = connect();
    mesh.called.restart(500);
    mesh.pass(200);
    client.end.stream?.reset();
    mesh.pass(4_000);
    expect([server.closed?.is, mesh.called.lost, mesh.leftovers]).toEqual(["failed", [], 0]);
  });
});
