// Tests translating gRPC-Web to gRPC.
import { describe, expect, test } from "bun:test";
import { SETTING } from "#agent/protocol/http2/frames/frame.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { settle } from "#test/support/http/http-conversation.ts";
import { Http2End, POST_FIELDS } from "#test/support/http/http2-end.ts";
import {
  MeshFixture,
  serverWith,
  serverWorkload,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";

const TO = { address: VIP, port: 80 };
const MESSAGE = "\0\0\0\0\x02hi";
const GRPC = [
  [":status", "200"],
  ["content-type", "application/grpc"],
] as const;

interface Call {
  readonly mesh: MeshFixture;
  readonly client: TextEnd;
  readonly app: Http2End;
}

/**
 * Starts a call. With `translates` the app's port is GRPC-WEB. With `atCaller` the service's port
 * is too.
 */
function called(
  body: string,
  fields: string,
  { translates = true, atCaller = false, version = "1.1" } = {},
): Call {
  const mesh = new MeshFixture();
  const takesGrpcWeb = translates ? (true as const) : undefined;
  const ports = serverWorkload().ports.map((port) => ({
    ...port,
    wireProtocol: "http2" as const,
    takesGrpcWeb,
  }));
  mesh.swapServer({ workloads: [serverWorkload({ ports })] });
  const known = service();
  if (atCaller)
    mesh.swapClient({
      services: [{ ...known, ports: known.ports.map((port) => ({ ...port, takesGrpcWeb })) }],
    });
  const app = new Http2End("server");
  mesh.server.network.listen(8080, (stream) => void app.attach(stream));
  const client = new TextEnd();
  client.attach(mesh.client.dialOut(TO, client));
  client.send(`POST /pkg.Service/Method HTTP/${version}\r\nhost: server\r\n${fields}\r\n${body}`);
  settle(mesh, 50);
  return { mesh, client, app };
}
const binary = (options = {}) =>
  called(
    MESSAGE,
    `content-type: application/grpc-web+proto\r\ncontent-length: ${MESSAGE.length}\r\n`,
    options,
  );
const text = (body: string, accept = "application/grpc-web-text") =>
  called(
    body,
    `content-type: application/grpc-web-text\r\naccept: ${accept}\r\ncontent-length: ${body.length}\r\n`,
  );

const receivedByApp = ({ app }: Call) =>
  app.take().filter((line) => /^(HEADERS|DATA|RST)/.test(line));
/** Returns the body of a chunked response. */
function bodyOf({ client }: Call): string {
  let rest = client.text.slice(client.text.indexOf("\r\n\r\n") + 4);
  let body = "";
  for (;;) {
    const [size = ""] = rest.split("\r\n", 1);
    const length = Number.parseInt(size, 16);
    if (!(length > 0)) return rest === "0\r\n\r\n" ? body : `unfinished ${body}`;
    const at = size.length + 2;
    body += rest.slice(at, at + length);
    rest = rest.slice(at + length + 2);
  }
}

const TRAILERS = "grpc-status:0\r\ngrpc-message:fine\r\n";
const LAST = `\x80\0\0\0${String.fromCharCode(TRAILERS.length)}${TRAILERS}`;

function response({ app, mesh }: Call): void {
  app.headers(1, GRPC, false);
  app.data(1, "\0\0\0\0\x01x");
  settle(mesh, 20);
  app.headers(1, [
    ["grpc-status", "0"],
    ["grpc-message", "fine"],
  ]);
  settle(mesh);
}

describe("gRPC-Web to a GRPC-WEB port", () => {
  for (const atCaller of [false, true])
    test(`reaches the app as gRPC, and the trailers come in the body (${atCaller ? "by both agents" : "by the app's agent"})`, () => {
      const call = binary({ atCaller });
      const [head = "", data = ""] = receivedByApp(call);
      expect(head).toContain(" content-type=application/grpc ");
      expect(head).toContain(" te=trailers");
      expect(data).toBe(`DATA 1 ${MESSAGE} END`);
      response(call);
      expect(call.client.text).toStartWith("HTTP/1.1 200 ");
      expect(call.client.text).toContain("content-type: application/grpc-web+proto\r\n");
      expect(bodyOf(call)).toBe(`\0\0\0\0\x01x${LAST}`);
      const labels = { request_protocol: "grpc", grpc_response_status: "0" };
      expect(call.mesh.server.count("istio_requests_total", labels)).toBe(1);
    });

  test("is not translated if the port is declared GRPC", () => {
    const call = binary({ translates: false });
    expect(receivedByApp(call)[0]).toContain(" content-type=application/grpc-web+proto ");
    response(call);
    expect(call.client.text).toContain("content-type: application/grpc\r\n");
    expect(bodyOf(call)).not.toContain("grpc-status");
  });

  test("is decoded and encoded as base64 if the client requests that", () => {
    const call = text(btoa(MESSAGE));
    const [head = "", ...data] = receivedByApp(call);
    expect(head).toContain(" content-type=application/grpc ");
    expect(head).not.toContain("content-length");
    expect(data.join("")).toContain(MESSAGE);
    expect(data.at(-1)).toEndWith("END");
    response(call);
    expect(call.client.text).toContain("content-type: application/grpc-web-text+proto\r\n");
    expect(bodyOf(call)).toBe(btoa("\0\0\0\0\x01x") + btoa(LAST));
    const counted = { request_protocol: "grpc" };
    expect(call.mesh.server.count("istio_request_messages_total", counted)).toBe(1);
    const other = text(btoa(MESSAGE), "application/grpc-web");
    response(other);
    expect(bodyOf(other)).toBe(`\0\0\0\0\x01x${LAST}`);
  });

  test("with invalid base64 is rejected, and the app never sees a complete request", () => {
    for (const body of ["AAAAAAJoaQ", "AAAA*AJoaQ=="]) {
      const call = text(body);
      expect(call.client.text).toStartWith("HTTP/1.1 200 ");
      expect(atob(call.client.text.split("\r\n\r\n")[1] ?? "")).toContain("grpc-status:13\r\n");
      expect(receivedByApp(call).filter((line) => line.endsWith("END"))).toEqual([]);
    }
  });

  test("keeps a trailers-only response in the head, and passes a non-gRPC response unchanged", () => {
    const call = binary();
    call.app.headers(1, [...GRPC, ["grpc-status", "5"]]);
    settle(call.mesh);
    expect(call.client.text).toContain("grpc-status: 5\r\n");
    expect(call.client.text).toContain("content-type: application/grpc-web+proto\r\n");
    expect(call.client.text).toContain("content-length: 0\r\n");
    const other = binary();
    other.app.headers(
      1,
      [
        [":status", "404"],
        ["content-type", "text/plain"],
      ],
      false,
    );
    other.app.data(1, "no", true);
    settle(other.mesh);
    expect(other.client.text).toStartWith("HTTP/1.1 404 ");
    expect(other.client.text).toContain("content-type: text/plain\r\n");
    expect(bodyOf(other)).toBe("no");
  });

  test("gets a local reply as one trailers message", () => {
    const call = binary();
    call.mesh.server.network.unlisten(8080);
    const down = new TextEnd();
    down.attach(call.mesh.client.dialOut(TO, down));
    const denyAll = { deny: [], allow: [{ policy: "default/nobody", rules: [] }] };
    const ports = serverWorkload().ports.map((port) => ({ ...port, takesGrpcWeb: true as const }));
    call.mesh.swapServer({ workloads: [serverWorkload({ ports, authorization: denyAll })] });
    down.send(
      "POST /a HTTP/1.1\r\nhost: server\r\ncontent-type: application/grpc-web\r\ncontent-length: 0\r\n\r\n",
    );
    settle(call.mesh);
    expect(down.text).toContain("content-type: application/grpc-web+proto\r\n");
    expect(down.text.split("\r\n\r\n")[1]).toStartWith("\x80\0\0\0");
    expect(down.text).toContain("grpc-status:7\r\ngrpc-message:RBAC");
  });
});

test("an HTTP/2 client also gets the trailers in the body", () => {
  const call = binary();
  const client = new Http2End("client");
  client.attach(call.mesh.client.dialOut(TO, client));
  settle(call.mesh, 50);
  client.take();
  const head = [
    [":method", "POST"],
    [":scheme", "http"],
    [":path", "/pkg.Service/Method"],
    [":authority", "server"],
    ["content-type", "application/grpc-web+proto"],
  ] as const;
  client.headers(1, head, false);
  client.data(1, MESSAGE, true);
  settle(call.mesh, 20);
  call.app.headers(3, GRPC, false);
  call.app.data(3, "\0\0\0\0\x01x");
  call.app.headers(3, [
    ["grpc-status", "0"],
    ["grpc-message", "fine"],
  ]);
  settle(call.mesh);
  const [response, ...rest] = client.take().filter((line) => /^(HEADERS|DATA)/.test(line));
  expect(response).toContain(" content-type=application/grpc-web+proto");
  expect(rest.map((line) => line.replace(/^DATA 1 | END$|^DATA 1$/g, "")).join("")).toBe(
    `\0\0\0\0\x01x${LAST}`,
  );
});

test("bytes that a client sends after its response are not buffered, even if it does not read", () => {
  const mesh = new MeshFixture();
  const denyAll = { deny: [], allow: [{ policy: "default/nobody", rules: [] }] };
  mesh.swapServer(serverWith({ takesGrpcWeb: true }, { authorization: denyAll }));
  const client = new Http2End("client");
  client.setting(SETTING.initialWindowSize, 0);
  const to = { address: "10.0.0.2", port: 8080 };
  client.attach(mesh.server.arrive(client, { address: "198.51.100.7", to }));
  const head = [...POST_FIELDS, ["content-type", "application/grpc-web-text"]] as const;
  client.headers(1, head, false);
  settle(mesh);
  expect(client.take().at(-1)).toContain("HEADERS 1 :status=200 ");
  const piece = btoa("\0".repeat(12_000));
  const keptBytes = (): number => {
    Bun.gc(true);
    return process.memoryUsage().arrayBuffers;
  };
  const before = keptBytes();
  for (let i = 0; i < 1_000; i++) {
    client.data(1, piece);
    settle(mesh, 1);
  }
  expect(client.credit.get(1)).toBeGreaterThan(900 * piece.length);
  expect(keptBytes() - before).toBeLessThan(100 * piece.length);
});

test("a gateway translates gRPC-Web if its server's protocol is GRPC-WEB", () => {
  const typeWith = (protocol: string): string | undefined => {
    const world = new GatewayMesh(`
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec: { servers: [{ hosts: ["*"], port: { number: 80, name: it, protocol: ${protocol} } }] }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec: { hosts: ["*"], gateways: [public], http: [{ route: [{ destination: { host: web } }] }] }
`);
    world.rawResponse(
      "POST /a.B/C; host: a; content-type: application/grpc-web; content-length: 0",
    );
    return /content-type: (\S+)/.exec(world.reached[0]?.text ?? "")?.[1];
  };
  expect(typeWith("GRPC-WEB")).toBe("application/grpc");
  expect(typeWith("GRPC")).toBe("application/grpc-web");
});

test("the log counts a gRPC-Web body without the chunk framing that the agent adds", () => {
  const mesh = new MeshFixture({ accessLog: "on" });
  const ports = serverWorkload().ports.map((port) => ({ ...port, takesGrpcWeb: true as const }));
  mesh.swapServer({ workloads: [serverWorkload({ ports })] });
  const [app, client] = [new TextEnd(), new TextEnd()];
  mesh.server.network.listen(8080, (stream) => void app.attach(stream));
  client.attach(mesh.client.dialOut(TO, client));
  const body = `content-length: ${MESSAGE.length}\r\n\r\n${MESSAGE}`;
  client.send(
    `POST /a/b HTTP/1.1\r\nhost: server\r\ncontent-type: application/grpc-web\r\n${body}`,
  );
  settle(mesh, 50);
  app.send(`HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\n${body}`);
  settle(mesh, 50);
  expect(client.text).toContain("chunked");
  expect(mesh.server.records()).toMatchObject([{ bytes_sent: MESSAGE.length }]);
});
