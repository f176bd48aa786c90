// Tests BodyLimits through the real data path: which size applies, and what each party receives.
import { describe, expect, test } from "bun:test";
import { denialMessage } from "#agent/policy/explain/denial-messages.ts";
import { failClosedForm } from "#agent/policy/fail-closed/closed-form.ts";
import { bodyLimit } from "#agent/proxy/filters/chain.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { gateway, HTTP, policy, rules, to } from "#test/support/gateway/gateway-api-yaml.ts";
import { GatewayMesh, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { POST_FIELDS } from "#test/support/http/http2-end.ts";
import { ServerHop } from "#test/support/http/http2-hop.ts";
import { Hop, OK, SMUGGLED, TRAVELS, type Travel, type Way } from "#test/support/http/one-hop.ts";
import { allows, providerWithBody, withExtAuthz } from "#test/support/mesh/ext-authz-fixture.ts";
import type { Host } from "#test/support/mesh/mesh-fixture.ts";
import { changeWorkload, pluginConfig, withPlugins } from "#test/support/plugins/plugin-hop.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";
import { bodyLimitFilter } from "./filter.ts";

const post = (...fields: string[]) =>
  `POST / HTTP/1.1\r\nhost: server\r\n${fields.join("\r\n")}\r\n\r\n`;
const CHUNKED = "transfer-encoding: chunked";
const FOUR = "4\r\nabcd\r\n";
const LAST = "0\r\n\r\n";
const EXCESS = `1\r\n!\r\n${LAST}`;

function limitToFourBytes(host: Host): void {
  bodyLimit.install(host.plane, bodyLimitFilter);
  changeWorkload(host, {
    bodyLimits: [{ name: "default/small", scope: {}, rules: [{ to: [], bytesMax: 4 }] }],
  });
}

function limited(way: Way, travel: Travel = "whole") {
  const hop = new Hop(undefined, { way, travel, accessLog: "on", wire: "shared connection" });
  const host = way === "gateway" ? hop.mesh.client : hop.mesh.server;
  limitToFourBytes(host);
  return { hop, host };
}

describe.each<Way>(["gateway", "inbound", "mesh"])("a BodyLimit on the path %s", (way) => {
  test("denies a declared length without 100 Continue, and parses no request in its body", () => {
    const { hop } = limited(way);
    hop.send(post(`content-length: ${SMUGGLED.length}`, "expect: 100-continue")).send(SMUGGLED);
    expect([hop.statuses, hop.seen, hop.isOver]).toEqual([[413], "", true]);
    hop.expectNothingLeft();
  });

  test.each([...TRAVELS])(
    "admits its exact size for each request, and no byte more (%s)",
    (travel) => {
      const { hop } = limited(way, travel);
      hop.send(`${post("content-length: 4")}abcd`).respond(OK);
      hop.send(`${post(CHUNKED)}${FOUR}0\r\nx-sum: 1\r\n\r\n`).respond(OK);
      hop.send(post(CHUNKED) + FOUR).send(EXCESS);
      expect(hop.statuses).toEqual([200, 200, 413]);
      expect([hop.seen.includes("!"), hop.seen.endsWith(LAST)]).toEqual([false, false]);
      expect(hop.apps.map(({ closed }) => closed?.is)).toEqual(["failed"]);
      hop.expectNothingLeft();
    },
  );

  test("counts the chunks that arrive with the head", () => {
    const { hop } = limited(way);
    expect([hop.send(post(CHUNKED) + FOUR + EXCESS).statuses, hop.seen]).toEqual([[413], ""]);
  });

  test("limits the body of an upgrade request, but not its tunnel", () => {
    const upgrade = "connection: upgrade\r\nupgrade: websocket";
    expect(limited(way).hop.send(post(upgrade, "content-length: 5")).statuses).toEqual([413]);
    expect(
      limited(way)
        .hop.send(post(upgrade, CHUNKED) + FOUR)
        .send(EXCESS).statuses,
    ).toEqual([413]);
    const { hop } = limited(way);
    hop.send(post(upgrade).replace("POST", "GET")).respond(`HTTP/1.1 101 OK\r\n${upgrade}\r\n\r\n`);
    expect(hop.send("many more bytes").seen).toEndWith("many more bytes");
  });

  test.each([OK, OK.slice(0, -1)])("resets the app after its early response %j", (response) => {
    const { hop } = limited(way);
    hop
      .send(post(CHUNKED) + FOUR)
      .respond(response)
      .send(EXCESS);
    expect([hop.statuses, hop.apps[0]?.closed?.is]).toEqual([[200], "failed"]);
    expect(hop.seen).toEndWith(FOUR);
    hop.expectNothingLeft();
  });

  test("keeps reading a denied upload, for at most 30 s", () => {
    const { hop } = limited(way);
    const { plane } = way === "inbound" ? hop.mesh.server : hop.mesh.client;
    hop.send(post("content-length: 99"));
    for (let i = 0; i < 7; i++) hop.send("x").pass(3_800);
    expect([hop.statuses, plane.openConnections]).toEqual([[413], 1]);
    hop.send("x").pass(3_000);
    expect(plane.openConnections).toBe(0);
  });

  test("logs, counts and explains a denial once", () => {
    const { hop, host } = limited(way);
    hop
      .send(post(CHUNKED) + FOUR)
      .send(FOUR)
      .send(FOUR);
    expect(host.records()).toMatchObject([
      { response_code: 413, response_code_details: "request_payload_too_large" },
    ]);
    expect(host.count("ironmesh_body_limited_total", { limit: "default/small" })).toBe(1);
    const [record] = host.decisions.recent(60_000);
    expect(hop.client.text).toContain(`x-ironmesh-decision: ${record?.id}\r\n`);
    expect(denialMessage(record?.by ?? "").reason).toContain(
      "4 bytes that BodyLimit default/small",
    );
  });
});

const GRPC_HEAD = `HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\n${CHUNKED}\r\n\r\n`;
test.each([
  ["text/plain", "", /:status=413 .*END$/s],
  ["application/grpc", "", /grpc-status=8 .*END,RST 1 0$/],
  [
    "application/grpc",
    `${GRPC_HEAD}5\r\n\0\0\0\0\0\r\n`,
    /,HEADERS 1 grpc-status=8 .*END,RST 1 0$/,
  ],
  ["application/grpc", `${GRPC_HEAD}5\r\n\0\0`, /RST 1 2$/],
])(
  "a BodyLimit ends only its HTTP/2 stream of %s, after the response %j",
  (type, response, frames) => {
    const hop = new ServerHop({ way: "gateway" });
    limitToFourBytes(hop.host);
    hop.begin(1, [...POST_FIELDS, ["content-type", type]]).apps[0]?.send(response);
    hop.pass().client.data(1, "abcde");
    expect(hop.pass().received().join()).toMatch(frames);
    expect(hop.apps[0]?.closed?.is).toBe("failed");
    expect(hop.pass(1_000).received()).toEqual(type === "text/plain" ? ["RST 1 0"] : []);
    hop.expectServing(3);
  },
);

test.each([FOUR, EXCESS])(
  "an authorizer that buffers the body gets no check after %j",
  (excess) => {
    const { hop, checks } = withExtAuthz(allows(), providerWithBody(true));
    limitToFourBytes(hop.mesh.server);
    hop.send(post(CHUNKED) + FOUR).send(excess);
    expect([hop.statuses, checks, hop.seen]).toEqual([[413], [], ""]);
  },
);

test.each(["handle:body()", "for _ in handle:bodyChunks() do end"])(
  "a plug-in never gets the end of a denied body from %s",
  async (read) => {
    const { hop } = limited("inbound");
    const source = `function envoy_on_request(handle) ${read} ended = true end
      function envoy_on_response(handle) handle:headers():add("x-ended", tostring(ended)) end`;
    const plugins = [pluginConfig("script", { code: { is: "lua", source } })];
    withPlugins(hop, "inbound", await sandboxRuntime(hop.mesh.clock, []), { plugins });
    hop.send(post(CHUNKED) + FOUR).send(EXCESS);
    expect([hop.statuses, hop.seen.endsWith(LAST)]).toEqual([[413], false]);
    expect(hop.client.text).toContain("x-ended: nil");
    hop.expectNothingLeft();
  },
);

test("a mirror is reset like the app, and no retry follows", () => {
  const mirror = "{ type: RequestMirror, requestMirror: { backendRef: { name: web, port: 80 } } }";
  const route = rules(`${to("web")}, filters: [${mirror}], retry: { attempts: 2 }`);
  const world = new GatewayMesh("", []);
  world.use(new GatewayMesh(gateway(HTTP) + route + policy("BodyLimit", "maxSize: 4")).resources);
  const apps: TextEnd[] = [];
  world.mesh.server.network.listen(8_080, (stream) => apps.push(new TextEnd().attach(stream)));
  const client = world.dial(80);
  for (const text of [post(CHUNKED) + FOUR, EXCESS]) {
    client?.send(text);
    world.mesh.clock.pass(1_000);
  }
  expect(apps.map(({ text, closed }) => text.endsWith(FOUR) && closed?.is)).toEqual([
    "failed",
    "failed",
  ]);
});

describe("the size of a BodyLimit", () => {
  const rewrite =
    "{ type: URLRewrite, urlRewrite: { path: { type: ReplaceFullPath, replaceFullPath: /free } } }";
  const site = gateway(HTTP) + rules(`${to("web")}, filters: [${rewrite}]`);
  const rule = (operation: string, size: string) =>
    `{ to: [{ operation: { ${operation} } }], maxSize: ${size} }`;
  const sizes = [
    rule("hosts: [small]", "0"),
    rule("paths: [/up/*]", "5Gi"),
    rule("paths: [/free]", "unlimited"),
  ];
  const edge = policy("BodyLimit", `maxSize: 1k, rules: [${sizes}]`);

  function expectSize(yaml: string, request: string, bytes: number): void {
    const world = new GatewayMesh(site + yaml);
    const send = (length: number) => world.response(`POST ${request}; content-length: ${length}`);
    expect([send(bytes), send(bytes + 1)]).toEqual(["200 web", "413"]);
  }

  test.each([
    ["/; host: a", 1_000],
    ["/up/a; host: a", 5 * 2 ** 30],
    ["/up/%2e%2e/a; host: a", 1_000],
    ["/a?/up/a; host: a", 1_000],
    ["/up/a; host: small", 0],
    ["/; host: SMALL.:81", 0],
  ])("for %s is %d", (request, bytes) => expectSize(edge, request, bytes));

  test("is 1 MiB by default, also behind an unlimited path of the gateway", () =>
    expectSize(edge + policy("BodyLimit", "", "name: app"), "/free; host: a", 2 ** 20));

  test("can be lowered by a namespace for its own Gateway, and never lifted", () => {
    const target =
      "targetRefs: [{ group: gateway.networking.k8s.io, kind: Gateway, name: public }]";
    const tenant = (size: string) =>
      edge + policy("BodyLimit", `${target}, maxSize: ${size}`, "name: a");
    for (const size of ["unlimited", "1Mi"]) expectSize(tenant(size), "/; host: a", 1_000);
    expectSize(tenant("9"), "/; host: a", 9);
    const other = gateway(
      "[{ name: b, port: 80, protocol: HTTP, hostname: b }]",
      "",
      "name: other",
    );
    expectSize(other + tenant("9").replace("name: public", "name: other"), "/; host: a", 1_000);
  });

  test("is 0 at an agent that cannot read it", () => {
    const closed = readAll(edge).map((document) =>
      failClosedForm({ ...document, spec: { maxSize: "1Ei" } }),
    );
    expect(closed[0]?.document?.spec).toEqual({ maxSize: 0 });
  });

  test.each([
    ["maxSize: 10m", "such as `512Ki`"],
    ["maxSize: -1", "such as `512Ki`"],
    [`rules: [${sizes}]`, "is required with `rules`"],
    [`maxSize: 1, rules: [${rule("hosts: ['a:*']", "2")}]`, "must have no port"],
  ])("is rejected in %s", (fields, reason) => {
    expect(() => readAll(policy("BodyLimit", fields))).toThrow(reason);
  });
});
