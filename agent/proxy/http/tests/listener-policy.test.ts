// Tests ListenerPolicies through a gateway's agent and the agents of workloads.
import { expect, test } from "bun:test";
import { assert } from "#agent/base/assert.ts";
import { FLAG, FRAME } from "#agent/protocol/http2/frames/frame.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { gateway, policy, rules, to } from "#test/support/gateway/gateway-api-yaml.ts";
import { GATEWAY_WORKLOAD, GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { blockOf, GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import { OK } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { serve } from "#test/support/mesh/external-service.ts";
import { envoyFilters, httpFilter, patchOf } from "#test/support/plugins/envoy-filter-cases.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";

const SITE =
  gateway(
    "[{ name: http, port: 80, protocol: HTTP }, { name: https, port: 443, protocol: HTTPS, tls: { certificateRefs: [{ name: shop }] } }]",
  ) + rules(to("web"));
const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const meshWide = (fields: string, name = "all") =>
  policy("ListenerPolicy", fields, `name: ${name}, namespace: istio-system`);
const everywhere = (fields: string) => meshWide(`listeners: [INBOUND, OUTBOUND], ${fields}`);

function atGateway(fields: string) {
  const world = new GatewayMesh(SITE + policy("ListenerPolicy", fields));
  const client = world.dial(80);
  assert(client !== undefined, "the gateway listens");
  return { world, client, clock: world.mesh.clock };
}

function withHttp2(fields: string) {
  const mesh = new DocumentMesh(everywhere(fields), { network: { scratchBytes: 131_072 } });
  const received = serve(
    mesh,
    8080,
    (app) => (app.text.endsWith("\r\n\r\n") ? OK : undefined),
    "10.0.0.2",
  );
  const client = new Http2End("client");
  client.attach(mesh.open("server.default.mesh", 80, client));
  return { mesh, received, client, clock: mesh.clock };
}

test("the idle timeout counts from the last response, and spares a slow request", () => {
  const { client, clock } = atGateway("idleTimeout: 2s");
  client.send(GET.replace("/", "/?delay=5000"));
  clock.pass(6_900);
  expect([client.text.slice(9, 12), client.hasEnded]).toEqual(["200", false]);
  clock.pass(1_300);
  expect(client.hasEnded).toBe(true);
});

test("a new idle timeout applies to an open connection, and 0s keeps it open", () => {
  const { world, client, clock } = atGateway("idleTimeout: 0s");
  clock.pass(3_700_000);
  expect(client.hasEnded).toBe(false);
  world.use(atGateway("idleTimeout: 5s").world.resources);
  clock.pass(1_200);
  expect(client.hasEnded).toBe(true);
});

test.each([
  ["requestHeadersTimeout", "GET / HTTP/1.1\r\nx-slow: ", "a"],
  ["streamIdleTimeout", GET.replace("/", "/?delay=9000"), ""],
  [
    "requestBodyTimeout",
    "POST /?delay=9000 HTTP/1.1\r\nhost: a\r\ncontent-length: 999\r\n\r\n",
    "&delay=9000",
  ],
])("%s ends a slow request with 408", (field, start, more) => {
  const { client, clock } = atGateway(`${field}: 3s`);
  client.send(start);
  clock.pass(2_800);
  expect(client.text).toBe("");
  if (more !== "") client.send(more);
  clock.pass(500);
  expect(client.text).toStartWith("HTTP/1.1 408");
});

test("the stream idle timeout resets a response that stalls", () => {
  const { client, clock } = atGateway("streamIdleTimeout: 3s, requestBodyTimeout: 1s");
  client.send(GET.replace("/", "/?stall"));
  clock.pass(2_800);
  expect(client.closed).toBeUndefined();
  clock.pass(500);
  expect(client.closed).toBeDefined();
});

test.each(["maxRequestsPerConnection: 3", "maxConnectionDuration: 3s"])(
  "%s closes a connection after its third response",
  (fields) => {
    const http1 = atGateway(fields);
    const http2 = withHttp2(fields);
    for (const id of [1, 3, 5]) {
      http1.client.send(GET);
      http1.clock.pass(2_000);
      expect(http1.client.take().includes("connection: close")).toBe(id === 5);
      http2.client.headers(id, GET_FIELDS);
      http2.clock.pass(2_000);
      const frames = http2.client.take().join();
      expect(frames).toContain(":status=200");
      expect(frames.includes("GOAWAY")).toBe(id === 5);
    }
  },
);

test("a limit announces no close during an upload, which the client would stop", () => {
  const mesh = new DocumentMesh(everywhere("maxRequestsPerConnection: 1"));
  serve(mesh, 8080, (app) => (app.text.endsWith("\r\n\r\n") ? OK : undefined), "10.0.0.2");
  const client = mesh.dial("server.default.mesh", 80);
  client.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\n");
  mesh.clock.pass(100);
  expect(client.take()).toBe(OK);
  client.send(`body${GET}`);
  mesh.clock.pass(100);
  expect(client.take()).toContain("connection: close");
});

test("an HTTP/2 connection refuses excess streams, and gets GOAWAY when it is idle", () => {
  const { client, clock } = withHttp2("maxConcurrentStreams: 1, idleTimeout: 3s");
  client.headers(1, GET_FIELDS);
  client.headers(3, GET_FIELDS);
  clock.pass(2_800);
  expect(client.take().filter((frame) => /^(?:RST|GOAWAY)/.test(frame))).toEqual(["RST 3 7"]);
  clock.pass(1_500);
  expect(client.take().join()).toContain("GOAWAY");
});

test.each([
  ["96Ki", 95, 200],
  ["96Ki", 97, 431],
  ["60Ki", 61, 431],
  ["8Ki", 9, 431],
])(
  "under a limit of %s, headers of %d KiB get %d through two agents and a script",
  async (limit, size, status) => {
    const fields = `maxRequestHeadersSize: ${limit}`;
    const { mesh, received, client, clock } = withHttp2(fields);
    const script = httpFilter(
      "lua.v3.Lua",
      `inlineCode: "function envoy_on_request(h) h:headers():add('x-size', #h:headers():get('x-large')) end"`,
    );
    installPlugins(mesh.server.plane, await sandboxRuntime(clock));
    mesh.apply(everywhere(fields) + envoyFilters(patchOf("HTTP_FILTER INSERT_FIRST", script)));
    const value = "a".repeat(size * 1_024);
    const block = blockOf([...GET_FIELDS, ["x-large", value]]);
    client.frame(FRAME.headers, FLAG.endStream, 1);
    for (let at = 0; at < block.length; at += 16_384)
      client.frame(FRAME.continuation, 0, 1, block.subarray(at, at + 16_384));
    client.frame(FRAME.continuation, FLAG.endHeaders, 1);
    const http1 = mesh.dial("server.default.mesh", 80);
    http1.send(GET.replace("host", `x-large: ${value}\r\nhost`));
    for (let i = 0; i < 20; i++) {
      clock.pass(50);
      await mesh.server.tokensVerified();
    }
    expect(client.take().join()).toContain(`:status=${status}`);
    expect(http1.text).toStartWith(`HTTP/1.1 ${status}`);
    expect(received.some(({ text }) => text.includes(`x-size: ${value.length}`))).toBe(
      status === 200,
    );
  },
);

test("large headers pass a gateway and a shared mesh connection to an HTTP/2 app", () => {
  const world = new GatewayMesh("", [], {}, { network: { latencyMs: 0, scratchBytes: 131_072 } });
  const app = policy(
    "Workload",
    "hosts: [apps], serviceAccount: web, process: {user: web}, services: [{name: web, ports: [{port: 80, protocol: HTTP2}]}]",
    "name: web",
  );
  world.use(GATEWAY_WORKLOAD + app + SITE + meshWide("maxRequestHeadersSize: 96Ki"));
  const server = new Http2End("server");
  world.mesh.server.network.listen(80, (stream) => server.attach(stream));
  const value = "a".repeat(95 * 1_024);
  world.response(`GET /; host: a; x-large: ${value}`);
  expect(server.take().join().includes(`x-large=${value} `)).toBe(true);
});

test("each setting comes from the most specific policy that has it", () => {
  const world = new GatewayMesh(
    SITE +
      meshWide("maxRequestHeadersSize: 1Ki") +
      meshWide("ports: [80], maxRequestHeadersSize: 4Ki", "port") +
      meshWide("serverNames: [a.test], maxRequestHeadersSize: 4Ki", "site-a") +
      meshWide("serverNames: [b.test], idleTimeout: 9s", "site-b") +
      meshWide("listeners: [INBOUND], ports: [443], maxRequestHeadersSize: 4Ki", "apps"),
  );
  const request = `GET /; host: a.test; x-large: ${"a".repeat(2_000)}`;
  expect(world.response(request)).toBe("200 web");
  expect(world.response(request, 443, "a.test")).toBe("200 web");
  expect(world.response(request, 443, "b.test")).toBe("431");
});

test.each([
  ["", "431"],
  [
    gateway("[{ name: http, port: 80, protocol: HTTP, hostname: b.test }]", "", "name: other"),
    "200 web",
  ],
])(
  "a Gateway's policy applies without SNI only if no other Gateway shares the port: %#",
  (other, response) => {
    const fields =
      "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: public}], maxRequestHeadersSize: 1Ki";
    const world = new GatewayMesh(SITE + other + policy("ListenerPolicy", fields, "name: own"));
    expect(world.response(`GET /; host: a; x-large: ${"a".repeat(2_000)}`)).toBe(response);
  },
);

test("a tenant's policy does not lift a limit of the shared gateway's owner", () => {
  const fields =
    "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: public}], ports: [80], maxRequestHeadersSize: 96Ki";
  const world = new GatewayMesh(
    SITE +
      policy("ListenerPolicy", "maxRequestHeadersSize: 1Ki") +
      policy("ListenerPolicy", fields, "name: own"),
  );
  expect(world.response(`GET /; host: a; x-large: ${"a".repeat(2_000)}`)).toBe("431");
});

test("a script can change the host of a request with a very long query", async () => {
  const { mesh, clock } = withHttp2("");
  const script = httpFilter(
    "lua.v3.Lua",
    `inlineCode: "function envoy_on_request(h) h:headers():replace(':authority', 'b') end"`,
  );
  installPlugins(mesh.server.plane, await sandboxRuntime(clock));
  mesh.apply(
    everywhere("maxRequestHeadersSize: 96Ki") +
      envoyFilters(patchOf("HTTP_FILTER INSERT_FIRST", script)),
  );
  const client = mesh.dial("server.default.mesh", 80);
  client.send(GET.replace("/", `/?${"a".repeat(90_000)}`));
  for (let i = 0; i < 20 && client.text === ""; i++) {
    clock.pass(50);
    await mesh.server.tokensVerified();
  }
  expect(client.text).toStartWith("HTTP/1.1 200");
});

test("grpcWeb translates calls on an HTTPS port", () => {
  const { world } = atGateway("grpcWeb: true");
  world.response(
    "POST /a.B/C; host: a; content-type: application/grpc-web; content-length: 0",
    443,
    "a",
  );
  expect(world.reached[0]?.text).toContain("content-type: application/grpc\r\n");
});

test.each(["INBOUND", "OUTBOUND"])("tcpIdleTimeout closes a silent %s connection", (listener) => {
  const mesh = new DocumentMesh(meshWide(`listeners: [${listener}], tcpIdleTimeout: 3s`));
  serve(mesh, 7070, () => undefined, "10.0.0.2");
  const client = mesh.dial("server.default.mesh", 7070);
  client.send(".");
  const isOver = () => client.hasEnded || client.closed !== undefined;
  mesh.clock.pass(2_800);
  expect(isOver()).toBe(false);
  mesh.clock.pass(700);
  expect(isOver()).toBe(true);
});
