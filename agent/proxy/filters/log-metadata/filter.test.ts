// Tests claims, certificates and the values of scripts and authorizers in the access log.
import { expect, test } from "bun:test";
import { compileFormat } from "#agent/api/telemetry/access-format.ts";
import { assert } from "#agent/base/assert.ts";
import { LogLine } from "#agent/contracts/logs/log-line.ts";
import { FRAME } from "#agent/protocol/http2/frames/frame.ts";
import { logMetadata } from "#agent/proxy/filters/chain.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { policy } from "#test/support/gateway/gateway-api-yaml.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { Http2End } from "#test/support/http/http2-end.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { serve } from "#test/support/mesh/external-service.ts";
import {
  envoyFilters,
  httpFilter,
  patchOf,
  requestText,
} from "#test/support/plugins/envoy-filter-cases.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";
import { logMetadataFilter } from "./filter.ts";

const FORMAT = {
  user: "%DYNAMIC_METADATA(envoy.filters.http.jwt_authn:payload:sub)%",
  status: "%DYNAMIC_METADATA(own:reply:status)%",
  all: "%DYNAMIC_METADATA(own)%",
  inherited: "%DYNAMIC_METADATA(own:constructor)%",
  state: "%FILTER_STATE(plan:PLAIN)%",
};
const SCRIPT = `function envoy_on_response(h) h:streamInfo():filterState():set('plan', 'envoy.string', 'free')
  h:streamInfo():dynamicMetadata():set('own', 'reply', {status = tonumber(h:headers():get(':status'))}) end`;

function captureLines({ plane }: DocumentMesh["server"], labels: Record<string, string>) {
  const render = compileFormat({ labels, omitsEmpty: true }, "");
  assert(render.ok, "the format is valid");
  const lines: unknown[] = [];
  plane.deps.accessLog.ended = (call) => {
    const line = new LogLine();
    render.value(line, call);
    lines.push(JSON.parse(line.toString()));
  };
  return lines;
}

test("a log line has the verified claims and the script's values of its own request", async () => {
  const signer = await Signer.make("ES256", "key");
  const forger = await Signer.make("ES256", "key");
  const mesh = new DocumentMesh("", { accessLog: "on" });
  const { server, client, clock } = mesh;
  installPlugins(server.plane, await sandboxRuntime(clock));
  for (const { plane } of [server, client]) logMetadata.install(plane, logMetadataFilter);
  mesh.apply(
    `${policy("MeshConfig", `accessLogFile: /dev/stdout, accessLogEncoding: JSON, accessLogFormat: '${JSON.stringify(FORMAT)}'`, "name: mesh, namespace: istio-system")}
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: a}, spec: {jwtRules: [{issuer: a, jwks: '${keySetOf(signer)}'}]}}
${envoyFilters(patchOf("HTTP_FILTER INSERT_FIRST", httpFilter("lua.v3.Lua", `inlineCode: "${SCRIPT}"`)))}`,
  );
  const lines = captureLines(server, FORMAT);
  serve(mesh, 8080, undefined, "10.0.0.2");
  for (const issuer of [signer, forger]) {
    const token = await issuer.sign({ iss: "a", sub: "Zoë\n" });
    const caller = mesh.dial("server.default.mesh", 80);
    caller.send(requestText(`GET /; authorization: Bearer ${token}`));
    for (let i = 0; i < 20 && caller.text === ""; i++) {
      clock.pass(50);
      await server.tokensVerified();
    }
  }
  expect(lines).toEqual([
    { user: "Zoë\n", status: 200, all: '{"reply":{"status":200}}', state: "free" },
    { status: 401, all: '{"reply":{"status":401}}', state: "free" },
  ]);
});

test.each([
  ["allowed", 0, 200],
  ["denied", 7, 403],
])(
  "the log line of a request that an authorizer has %s has its metadata, and the next has none",
  (_, code, status) => {
    const format = {
      status: "%RESPONSE_CODE%",
      plan: "%DYNAMIC_METADATA(envoy.filters.http.ext_authz:plan)%",
    };
    const mesh = new DocumentMesh("", { accessLog: "on" });
    const { server, client, clock } = mesh;
    for (const { plane } of [server, client]) logMetadata.install(plane, logMetadataFilter);
    mesh.apply(
      `${policy("MeshConfig", `accessLogFile: /dev/stdout, accessLogFormat: '${format.plan}', extensionProviders: [{name: a, envoyExtAuthzGrpc: {service: a.test, port: 9000}}]`, "name: mesh, namespace: istio-system")}
{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: a}, spec: {hosts: [a.test], ports: [{name: grpc, number: 9000, protocol: GRPC}], resolution: STATIC, endpoints: [{address: 10.0.0.1}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: a}, spec: {action: CUSTOM, provider: {name: a}, rules: [{to: [{operation: {paths: [/checked]}}]}]}}`,
    );
    const lines = captureLines(server, format);
    const authorizer = new Http2End("server");
    client.network.listen(9000, (stream) => authorizer.attach(stream));
    serve(mesh, 8080, undefined, "10.0.0.2");
    mesh
      .dial("server.default.mesh", 80)
      .send(`GET /checked HTTP/1.1\r\nhost: server\r\n\r\n${requestText("GET /")}`);
    clock.pass(100);
    const field = (number: number, ...bytes: number[]) => [number * 8 + 2, bytes.length, ...bytes];
    const entry = [
      ...field(1, ...Buffer.from("plan")),
      ...field(2, ...field(3, ...Buffer.from("gold"))),
    ];
    const checkResponse = [...field(1, 8, code), ...field(4, ...field(1, ...entry))];
    authorizer.headers(
      1,
      [
        [":status", "200"],
        ["content-type", "application/grpc"],
      ],
      false,
    );
    authorizer.frame(
      FRAME.data,
      0,
      1,
      Uint8Array.of(0, 0, 0, 0, checkResponse.length, ...checkResponse),
    );
    authorizer.headers(1, [["grpc-status", "0"]]);
    clock.pass(200);
    expect(lines).toEqual([{ status, plan: "gold" }, { status: 200 }]);
  },
);

test("a gateway logs the certificate of its client, and not that of a header", () => {
  const world = new GatewayMesh(
    `{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: a}, spec: {selector: {istio: ingressgateway},
      servers: [{hosts: ["*"], port: {number: 443, name: a, protocol: HTTPS}, tls: {mode: OPTIONAL_MUTUAL, credentialName: shop}}]}}`,
  );
  const lines = captureLines(world.mesh.client, {
    subject: "%DOWNSTREAM_PEER_SUBJECT%",
    hash: "%DOWNSTREAM_PEER_FINGERPRINT_256%",
    names: "%DOWNSTREAM_PEER_DNS_SAN%",
    pem: "%DOWNSTREAM_PEER_CERT%",
    own: "%DOWNSTREAM_LOCAL_URI_SAN%",
  });
  for (const certificate of [
    'Hash=ab;Cert="pem";Subject="CN=a\\"b";URI=;DNS=a;DNS=b',
    "Hash=cd",
    undefined,
  ]) {
    world.certificate = certificate;
    world.response(
      'GET /; host: a; x-forwarded-client-cert: Hash=ef;Subject="CN=forged"',
      443,
      "a",
    );
  }
  expect(lines).toEqual([
    { subject: 'CN=a\\"b', hash: "ab", names: "a,b", pem: "pem" },
    { hash: "cd" },
    {},
  ]);
});

test("each agent logs its own identity only for the side that has mesh mTLS", () => {
  const mesh = new DocumentMesh("", { accessLog: "on" });
  const format = { downstream: "%DOWNSTREAM_LOCAL_URI_SAN%", upstream: "%UPSTREAM_LOCAL_URI_SAN%" };
  const lines = [mesh.client, mesh.server].map((host) => captureLines(host, format));
  serve(mesh, 8080, undefined, "10.0.0.2");
  mesh.dial("server.default.mesh", 80).send(requestText("GET /"));
  mesh.clock.pass(200);
  expect(lines).toEqual([
    [{ upstream: "spiffe://mesh/ns/default/sa/client" }],
    [{ downstream: "spiffe://mesh/ns/default/sa/server" }],
  ]);
});
