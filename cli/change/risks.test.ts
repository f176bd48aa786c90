// Edits one field of a working mesh in a pipeline, and checks the refusal, the prediction and the
// warnings of a real config server.

import { afterAll, beforeAll, expect, test } from "bun:test";
import { REDIRECTS_ALL } from "#agent/api/session/session.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { from, getting, RECORDING_HELLO, recordOf } from "#test/support/replay/records.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { openRepository } from "#test/support/server/resource-repository.ts";

const resource = (group: string) => (kind: string, metadata: string, spec: string) =>
  `{apiVersion: ${group}/v1, kind: ${kind}, metadata: {name: ${metadata}}, spec: {${spec}}}`;
const networking = resource("networking.istio.io");
const security = resource("security.istio.io");
const gatewayApi = resource("gateway.networking.k8s.io");
const workload = (name: string, spec: string) =>
  resource("ironmesh.dev")(
    "Workload",
    `${name}, labels: {app: ${name}}`,
    `hosts: [${name}], serviceAccount: ${name}, ${spec}`,
  );
const HELLO = "selector: {matchLabels: {app: hello}}";
const SIMPLE = "protocol: HTTPS}, tls: {mode: SIMPLE, credentialName: shop}";
const MESH = {
  hello: workload(
    "hello",
    "process: {uid: 1001}, services: [{name: hello, ports: [{port: 80, targetPort: 8080, protocol: HTTP}]}]",
  ),
  shop: workload("shop", "process: {uid: 1002}"),
  edge: workload("edge", "process: {agent: true}"),
  strict: security("PeerAuthentication", "strict", `${HELLO}, mtls: {mode: STRICT}`),
  allow: security(
    "AuthorizationPolicy",
    "allow",
    `${HELLO}, rules: [{from: [{source: {serviceAccounts: [shop]}}]}]`,
  ),
  deny: security(
    "AuthorizationPolicy",
    "deny",
    `${HELLO}, action: DENY, rules: [{to: [{operation: {ports: ["8080"], methods: [PUT]}}]}]`,
  ),
  gateway: networking(
    "Gateway",
    "public",
    `selector: {app: edge}, servers: [{hosts: [hello], port: {number: 443, name: a, ${SIMPLE}}]`,
  ),
  site: networking(
    "VirtualService",
    "site",
    "hosts: [hello], gateways: [public], http: [{match: [{uri: {exact: /old}}], redirect: {uri: /new}}, {rewrite: {uri: /v1}, timeout: 5s, route: [{destination: {host: hello}}]}]",
  ),
  rule: networking(
    "DestinationRule",
    "hello",
    "host: hello, subsets: [{name: v1, labels: {app: hello}}], trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}",
  ),
  sidecar: networking(
    "Sidecar",
    "shop",
    "workloadSelector: {labels: {app: shop}}, egress: [{hosts: [default/hello.default.mesh]}], outboundTrafficPolicy: {mode: REGISTRY_ONLY}",
  ),
  idle: gatewayApi(
    "Gateway",
    "partners",
    "gatewayClassName: istio, listeners: [{name: a, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: shop}], options: {gateway.istio.io/tls-terminate-mode: MUTUAL}}}]",
  ),
  route: gatewayApi(
    "HTTPRoute",
    "api",
    "parentRefs: [{name: partners}], rules: [{backendRefs: [{name: hello, port: 80}]}]",
  ),
};
type Name = keyof typeof MESH;
const ALL = /.*/;

let repo: Awaited<ReturnType<typeof openRepository>>;
const run = (command: string, name: Name, old: string | RegExp, now: string) =>
  repo.admin(`${command} -f - --applyset mesh --prune`, {
    stdin: Object.values({ ...MESH, [name]: MESH[name].replace(old, now) }).join("\n---\n"),
  });

beforeAll(async () => {
  repo = await openRepository();
  const { mesh } = repo;
  await mesh.joinAs("hello", "10.0.0.2", RECORDING_HELLO, "hello");
  const capabilities = [...ANNOUNCED, REDIRECTS_ALL];
  await mesh.joinAs("shop", "10.0.0.9", { ...RECORDING_HELLO, capabilities }, "shop");
  await mesh.joinAs("edge", "10.0.0.4", RECORDING_HELLO, "edge");
  const { certificates, keyPem } = await testLeaf(await testCa(), ["hello"], 86_400_000);
  await mesh.request("PUT", "/v1/secrets/shop", {
    certificate: certificates.join("\n"),
    key: keyPem,
  });
  const { exitCode, err } = await run("apply --now --yes", "shop", "", "");
  expect(err).not.toContain("warning");
  expect(exitCode, err).toBe(0);
  const outbound = from("shop", { side: "outbound", workload: "default/shop", port: 80 });
  const external = from("", {
    side: "gateway",
    workload: "default/edge",
    caller: undefined,
    service: undefined,
    port: 443,
    isTls: true,
    serverName: "hello",
  });
  mesh.callRecords.set("hello", recordOf(getting(from("shop"), "/")));
  mesh.callRecords.set("shop", recordOf(getting(outbound, "/")));
  mesh.callRecords.set("edge", recordOf(getting(external, "/", "/old")));
});
afterAll(() => repo.close());

type Case = [name: Name, old: string | RegExp, now: string, text: string];

test.each<Case>([
  ["gateway", "Name: shop", "Name: shpo", "there is no secret shpo"],
  ["gateway", "SIMPLE", "MUTUAL", "requires a client certificate"],
  ["gateway", SIMPLE, "protocol: HTTP}", "accepts no TLS"],
  ["gateway", "443", "445", "external clients -> edge:443"],
  ["gateway", "443", "444", "no such port or server"],
  ["gateway", "[hello]", "[helo]", "no such port or server"],
  ["gateway", ALL, "", "names the Gateway default/"],
  ["site", "uri: /new", "uri: /old", "the redirects form a loop"],
  ["site", "{exact: /old}", "{prefix: /}", "the redirects form a loop"],
  ["site", "uri: /new", "scheme: http", "the redirects form a loop"],
  ["edge", ALL, "", "is served by no host"],
  ["edge", "true}", "true}, proxyProtocol: true", "requires a PROXY header"],
  ["hello", "port: 80", "port: 81", "its port does not exist"],
  ["hello", "[{name: hello", "[{name: helo", "fails 100 % of shop -> hello"],
  ["shop", ALL, "", "refuses shop -> hello"],
  ["shop", "[shop]", "[edge]", "refuses shop -> hello"],
  ["shop", "Account: shop", "Account: other", "refuses shop -> hello"],
  ["edge", "Account: edge", "Account: other", "denied by default/ironmesh.closed"],
  ["rule", "ISTIO_MUTUAL", "DISABLE", "requires mTLS, which the client does not use"],
  ["sidecar", "/hello", "/helo", "did you mean `hello.default.mesh`?"],
])("a pipeline does not break calls: %s, %p to %p", async (name, old, now, text) => {
  const { version } = await repo.stored();
  const { exitCode, err } = await run(
    "apply --confirm prune,weaker-security,no-effect",
    name,
    old,
    now,
  );
  expect(err).toContain(text);
  expect(err).toContain("add --confirm broken-calls");
  expect([exitCode, (await repo.stored()).version]).toEqual([1, version]);
});

const STRICT = "STRICT mTLS from port 8080 of workload default/hello";

test.each<Case>([
  ["strict", ALL, "", STRICT],
  ["strict", "STRICT", "PERMISSIVE", STRICT],
  ["strict", "app: hello", "app: helo", STRICT],
  ["strict", "STRICT}", 'STRICT}, portLevelMtls: {"8080": {mode: DISABLE}}', STRICT],
  ["hello", "app: hello", "app: helo", STRICT],
  ["deny", "8080", "8081", "a DENY policy"],
  ["deny", "DENY", "AUDIT", "a DENY policy"],
  ["site", "uri: /v1", "uri: /v2", "the verification of client certificates from the route"],
  ["idle", "MUTUAL", "OPTIONAL_MUTUAL", "the verification of client certificates"],
  ["gateway", SIMPLE, "protocol: HTTP}", "the requirement of TLS"],
  ["rule", "ISTIO_MUTUAL", "DISABLE", "mTLS from calls to hello"],
  ["sidecar", ALL, "", "REGISTRY_ONLY"],
  ["shop", "app: shop", "app: shpo", "REGISTRY_ONLY from workload default/shop"],
  ["hello", "[hello]", "[edge]", STRICT],
  ["allow", "serviceAccounts: [shop]", 'principals: ["*"]', "a restriction of its ALLOW policies"],
])("a pipeline does not weaken security: %s, %p to %p", async (name, old, now, text) => {
  const { exitCode, err } = await run(
    "apply --confirm prune --confirm broken-calls",
    name,
    old,
    now,
  );
  expect(err).toContain(`removes ${text}`);
  expect(exitCode).toBe(1);
});

test.each<Case>([
  ["strict", "name: strict", "name: renamed", "no recorded call changes"],
  ["deny", "name: deny", "name: renamed", "no recorded call changes"],
  ["shop", "name: shop", "name: renamed", "no recorded call changes"],
  ["shop", "1002", "1003", "changes process selector of workload default/shop"],
  ["site", "5s", "1ms", "changes timeout of route default/site"],
  ["site", "uri: /v1", "uri: /v1/a", "changes rewrite of route default/site"],
  ["rule", "app: hello", "app: helo", "did you mean `app=hello`?"],
  ["rule", "host: hello", "host: hello, exportTo: [defualt]", "did you mean `default`?"],
  ["idle", "name: shop", "name: shpo", "did you mean `shop`?"],
  ["route", "partners", "partnres", "did you mean `partners`?"],
  ["idle", "partners", "partner", "did you mean `partner`?"],
  ["shop", "[shop]", "[shop, egde]", "did you mean `edge`?"],
])("a change without a known risk is only reported: %s, %p to %p", async (name, old, now, text) => {
  const { out, err } = await run("diff -o json", name, old, now);
  expect(err).toContain(text);
  expect(JSON.parse(out).risks.filter((risk: string) => risk !== "prune")).toEqual([]);
});

test("a DENY of a mistyped port has no effect", async () => {
  const { out, err } = await run("diff -o json", "deny", '"8080"', '"8080", "8081"');
  expect(err).toContain("did you mean `8080`?");
  expect(JSON.parse(out).risks).toEqual(["no-effect"]);
});

test("a deletion warns about the stored resources that name its target", async () => {
  const warnings = async (stdin: string) =>
    (await repo.admin("delete --dry-run -f -", { stdin })).err;
  expect(await warnings(MESH.gateway)).toMatch(/default\/site.*spec.gateways\[0\]/);
  expect(await warnings(MESH.hello)).toMatch(/default\/strict.*which no Workload/);
});

test("a failed prediction needs its own confirmation", async () => {
  repo.mesh.callRecords.set("edge", recordOf(getting(from("*"), "/")));
  expect((await run("apply", "site", "5s", "6s")).err).toContain("add --confirm unpredicted");
  expect((await run("apply --confirm all", "site", "5s", "6s")).exitCode).toBe(2);
  expect((await run("apply --confirm unpredicted", "site", "5s", "6s")).exitCode).toBe(0);
});
