// A namespace's writer controls its routes, Sidecars and Telemetry. None of them may touch the checks of a mesh-wide CUSTOM policy.
import { expect, test } from "bun:test";
import { answerEach, OK } from "../../test/support/one-hop.ts";
import { serve } from "../../test/support/outside-service.ts";
import {
  providerDocuments,
  sampling,
  TracedMesh,
  telemetryDocument,
} from "../../test/support/traced-mesh.ts";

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
])("no route of the workload's namespace answers or diverts a check: %s", (route) => {
  const spec = `{ hosts: [opa.example], exportTo: ["."], http: [${route}] }`;
  const routed = documentOf("VirtualService", "default", spec);
  const mesh = new TracedMesh(CUSTOM + routed, providers("192.0.2.1"));
  const checks = serve(mesh, 80, answerEach(OK.replace("200", "403")));
  mesh.ask([], REQUEST);
  expect(checks[0]?.text).toContain(`x-api-key: ${KEY}`);
  expect(mesh.heads).toEqual([]);
});

test("a Sidecar that hides the authority does not stop its checks", () => {
  const spec = '{ egress: [{ hosts: ["./*"] }], outboundTrafficPolicy: { mode: REGISTRY_ONLY } }';
  const hiding = documentOf("Sidecar", "default", spec);
  const mesh = new TracedMesh(CUSTOM + hiding, providers("192.0.2.1"));
  serve(mesh, 80);
  mesh.ask([], REQUEST);
  expect(mesh.heads).toHaveLength(1);
});

test("a trace tag cannot copy a check's header", () => {
  const tag = telemetryDocument(
    "default/tag",
    "tracing: [{ randomSamplingPercentage: 100, customTags: { key: { header: { name: x-api-key } } } }]",
  );
  const mesh = new TracedMesh(sampling(100) + CUSTOM + tag, providers("192.0.2.1"));
  serve(mesh, 80);
  mesh.ask([], REQUEST);
  expect([mesh.heads.length, mesh.spans.length]).toEqual([1, 2]);
  expect(JSON.stringify(mesh.spans)).not.toContain(KEY);
});

test("a check goes to another endpoint when one refuses its connection", () => {
  const mesh = new TracedMesh(CUSTOM, providers("192.0.2.1", "192.0.2.2"));
  serve(mesh, 80);
  for (let i = 0; i < 10; i++) mesh.ask([], REQUEST);
  expect(mesh.heads).toHaveLength(10);
});
