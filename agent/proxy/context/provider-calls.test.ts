// Tests that a namespace's routes, Sidecars and Telemetry, which its owner controls, cannot affect
// the checks of a mesh-wide CUSTOM policy.
import { expect, test } from "bun:test";
import { PENDING_CHECKS_MAX } from "#agent/proxy/filters/ext-authz/client.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { serve } from "#test/support/mesh/external-service.ts";
import {
  providerDocuments,
  sampling,
  TracedMesh,
  telemetryDocument,
} from "#test/support/telemetry/traced-mesh.ts";

const KEY = "s3cret";
const documentOf = (kind: string, namespace: string, spec: string): string => `---
apiVersion: ${kind === "AuthorizationPolicy" ? "security" : "networking"}.istio.io/v1
kind: ${kind}
metadata: { name: opa, namespace: ${namespace} }
spec: ${spec}
`;
const providers = (...addresses: readonly string[]): string =>
  `${providerDocuments()}    - { name: opa, envoyExtAuthzHttp: { service: opa.example, port: 80, includeAdditionalHeadersInCheck: { x-api-key: ${KEY} } } }
${documentOf("ServiceEntry", "security", `{ hosts: [opa.example], resolution: STATIC, ports: [{ number: 80, name: http, protocol: HTTP }], endpoints: [${addresses.map((one) => `{ address: ${one} }`)}] }`)}`;
const CUSTOM = documentOf(
  "AuthorizationPolicy",
  "istio-system",
  "{ action: CUSTOM, provider: { name: opa }, rules: [{ to: [{ operation: { paths: [/a] } }] }] }",
);
const REQUEST = { target: "/a", waitMs: 5_000 };

test.each([
  "{ directResponse: { status: 200 } }",
  "{ rewrite: { uri: /b }, route: [{ destination: { host: server.default.mesh, port: { number: 80 } } }] }",
])("a route of the workload's namespace cannot answer or divert a check: %s", (route) => {
  const spec = `{ hosts: [opa.example], exportTo: ["."], http: [${route}] }`;
  const routed = documentOf("VirtualService", "default", spec);
  const mesh = new TracedMesh(CUSTOM + routed, providers("192.0.2.1"));
  const checks = serve(mesh, 80, respondEach(OK.replace("200", "403")));
  mesh.request([], REQUEST);
  expect(checks[0]?.text).toContain(`x-api-key: ${KEY}`);
  expect(mesh.heads).toEqual([]);
});

test("a Sidecar that hides the provider does not stop its checks", () => {
  const spec = '{ egress: [{ hosts: ["./*"] }], outboundTrafficPolicy: { mode: REGISTRY_ONLY } }';
  const hiding = documentOf("Sidecar", "default", spec);
  const mesh = new TracedMesh(CUSTOM + hiding, providers("192.0.2.1"));
  serve(mesh, 80);
  mesh.request([], REQUEST);
  expect(mesh.heads).toHaveLength(1);
});

test("a trace tag cannot copy a check's header", () => {
  const tag = telemetryDocument(
    "default/tag",
    "tracing: [{ randomSamplingPercentage: 100, customTags: { key: { header: { name: x-api-key } } } }]",
  );
  const mesh = new TracedMesh(sampling(100) + CUSTOM + tag, providers("192.0.2.1"));
  serve(mesh, 80);
  mesh.request([], REQUEST);
  expect([mesh.heads.length, mesh.spans.length]).toEqual([1, 2]);
  expect(JSON.stringify(mesh.spans)).not.toContain(KEY);
});

test("a check goes to another endpoint when one refuses its connection", () => {
  const mesh = new TracedMesh(CUSTOM, providers("192.0.2.1", "192.0.2.2"));
  serve(mesh, 80);
  for (let i = 0; i < 10; i++) mesh.request([], REQUEST);
  expect(mesh.heads).toHaveLength(10);
});

/**
 * A second workload on the server's host. The namespace owner's rule does not select it, like a
 * workload of another namespace.
 */
const NEIGHBOUR = `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: neighbour, namespace: default }
spec:
  hosts: [server-vm]
  serviceAccount: server
  process: { user: neighbour }
  services: [{ name: neighbour, ports: [{ port: 80, targetPort: 8081, protocol: HTTP }] }]
`;
const writersRule = (policy: string): string =>
  documentOf(
    "DestinationRule",
    "default",
    `{ host: opa.example, workloadSelector: { matchLabels: { app: server } }, trafficPolicy: { ${policy} } }`,
  );
const GET = "GET /a HTTP/1.1\r\nhost: a\r\n\r\n";

function neighboursResponse(mesh: TracedMesh): string {
  serve(mesh, 8081, respondEach(OK), "10.0.0.2");
  const client = mesh.dial("neighbour.default.mesh", 80);
  client.send(GET);
  mesh.clock.pass(500);
  return client.text;
}

test("checks queued behind one workload's connection limit do not mark the provider dead for others", () => {
  const limit =
    "connectionPool: { tcp: { maxConnections: 1 }, http: { http1MaxPendingRequests: 9999 } }";
  const mesh = new TracedMesh(CUSTOM + NEIGHBOUR + writersRule(limit), providers("192.0.2.1"));
  // The workload's app can occupy the only connection with a request that it never finishes.
  serve(mesh, 80, (end, nth) => (nth === 0 ? undefined : respondEach(OK)(end, nth)));
  for (let i = 0; i < PENDING_CHECKS_MAX; i++) mesh.dial("server.default.mesh", 80).send(GET);
  mesh.clock.pass(1_500);
  expect(neighboursResponse(mesh)).toStartWith("HTTP/1.1 200");
});

test("failures caused by one workload's DestinationRule do not eject the provider for others", () => {
  const outlier = "outlierDetection: { consecutive5xxErrors: 1, maxEjectionPercent: 100 }";
  const spec = `{ host: opa.example, trafficPolicy: { ${outlier} } }`;
  const rules = documentOf("DestinationRule", "security", spec) + writersRule(outlier);
  const mesh = new TracedMesh(CUSTOM + NEIGHBOUR + rules, providers("192.0.2.1"));
  // A rule can cause this response by omitting the TLS or PROXY header that the provider expects.
  serve(mesh, 80, (end, nth) => respondEach(nth === 0 ? OK.replace("200", "500") : OK)(end, nth));
  mesh.request([], REQUEST);
  expect(mesh.heads).toEqual([]);
  expect(neighboursResponse(mesh)).toStartWith("HTTP/1.1 200");
});
