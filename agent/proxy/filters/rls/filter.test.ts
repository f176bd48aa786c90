// Tests the failures and the descriptors. The full tier compares the responses with Envoy's:
// test/e2e/traffic/rate-limit-service.test.ts.
import { expect, test } from "bun:test";
import { descriptorsOf } from "#agent/policy/lookup/descriptors.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import { rls } from "#agent/proxy/filters/chain.ts";
import { compileDocuments, DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { serve } from "#test/support/mesh/external-service.ts";
import { rlsFilter } from "./filter.ts";

const SERVICE = "service: rls.test, port: 81";
const documents = (provider: string, entries = "{ key: a, value: b }") => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: rls }
spec: { hosts: [rls.test], resolution: STATIC, ports: [{ number: 81, name: grpc, protocol: GRPC }], endpoints: [{ address: 192.0.2.1 }] }
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { extensionProviders: [{ name: rls, ${provider} }] }
---
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: a }
spec:
  selector: { matchLabels: { app: server } }
  external:
    provider: { name: rls }
    domain: shop
    descriptors: [{ to: [{ operation: { paths: [/a] } }], when: [{ key: "request.headers[x-free]", notValues: ["*"] }], entries: [${entries}] }]
`;

for (const [name, provider, path, status, failed] of [
  ["a silent service fails closed", `envoyRateLimit: { ${SERVICE} }`, "/a", 500, 1],
  [
    "a silent service can fail open",
    `envoyRateLimit: { ${SERVICE}, failOpen: true }`,
    "/a",
    200,
    1,
  ],
  [
    "a missing service can fail open",
    "envoyRateLimit: { service: no.test, port: 1, failOpen: true }",
    "/a",
    200,
    1,
  ],
  ["a provider of another kind fails closed", "prometheus: {}", "/a", 500, 1],
  ["a request without descriptors is not checked", "prometheus: {}", "/b", 200, 0],
  [
    "a provider's own port is not checked",
    "envoyRateLimit: { service: default/server, port: 80 }",
    "/a",
    200,
    0,
  ],
] as const)
  test(name, () => {
    const mesh = new DocumentMesh("");
    rls.install(mesh.server.plane, rlsFilter);
    mesh.apply(documents(provider));
    serve(mesh, 81, () => undefined);
    serve(mesh, 8080, undefined, "10.0.0.2");
    const client = mesh.dial("server.default.mesh", 80);
    client.send(`GET ${path} HTTP/1.1\r\nhost: server\r\n\r\n`);
    mesh.clock.pass(1_500);
    expect(client.text).toStartWith(`HTTP/1.1 ${status}`);
    expect(mesh.server.count("ironmesh_rls_checks_total", { result: "failed" })).toBe(failed);
  });

test("a request that fails a descriptor's condition is not checked", () => {
  const mesh = new DocumentMesh("");
  rls.install(mesh.server.plane, rlsFilter);
  mesh.apply(documents("prometheus: {}"));
  serve(mesh, 8080, undefined, "10.0.0.2");
  const client = mesh.dial("server.default.mesh", 80);
  client.send("GET /a HTTP/1.1\r\nhost: server\r\nx-free: 1\r\n\r\n");
  mesh.clock.pass(1_500);
  expect(client.text).toStartWith("HTTP/1.1 200");
});

test("a descriptor has claims, the identity and bounded values, or is omitted without one", () => {
  const entries = '{ key: c, claim: "[a][b]" }, { key: i, identity: true }, { key: h, header: H }';
  const { server } = compileDocuments(documents("prometheus: {}", entries));
  const headers = headerReader([["h", "x".repeat(9_000)]]);
  const user = { claims: { a: { b: "gold" } } };
  const request = { ...headers, method: "GET", path: "/a", authority: "", scheme: "http", user };
  const of = (identity?: string) =>
    server.workloads[0]?.externalRateLimits?.flatMap((limit) =>
      descriptorsOf(limit, {
        caller: { identity, address: "" },
        destination: { port: 80, address: "" },
        request,
      }).map(Object.fromEntries),
    );
  expect([of("me"), of()]).toEqual([[{ c: "gold", i: "me", h: "x".repeat(2_048) }], []]);
});
