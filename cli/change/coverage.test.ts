// Edits one field of a protected mesh at a real config server, and checks the reported losses, the
// limits of a writer, and the notices of `meshctl status`.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { testPolicies } from "#registry/changes/review/policy-tests.ts";
import { openRepository } from "#test/support/server/resource-repository.ts";

const resource = (group: string) => (kind: string, name: string, spec: string) =>
  `{apiVersion: ${group}/v1, kind: ${kind}, metadata: {namespace: ${name.replace("/", ", name: ")}}, spec: {${spec}}}`;
const own = resource("ironmesh.dev");
const networking = resource("networking.istio.io");
const security = resource("security.istio.io");
const gatewayApi = resource("gateway.networking.k8s.io");
const select = (app: string) => `selector: {matchLabels: {app: ${app}}}`;
const app = (name: string) =>
  own(
    "Workload",
    `team/${name}, labels: {app: ${name}}`,
    `hosts: [${name}], serviceAccount: ${name}, process: {uid: 1001}, services: [{name: ${name}, ports: [{port: 80, protocol: HTTP}]}]`,
  );
const gateway = (name: string, port: number) =>
  gatewayApi(
    "Gateway",
    `edge/${name}`,
    `gatewayClassName: istio, listeners: [{name: a, port: ${port}, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: team}}}}}]`,
  );
const login = (name: string, spec: string) =>
  own(
    "OIDCAuthentication",
    name,
    `${spec}, issuer: "https://id.test", clientId: a, credentialName: a`,
  );
const tokens = (target: string) =>
  security(
    "RequestAuthentication",
    `team/${target}`,
    `${select(target)}, jwtRules: [{issuer: b, jwksUri: "https://id.test/keys"}]`,
  );
const STAFF = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: staff}]";
const MESH = {
  wiki: app("wiki"),
  crm: app("crm"),
  shop: app("shop"),
  api: app("api"),
  edge: own(
    "Workload",
    "edge/edge, labels: {app: edge}",
    "hosts: [edge], serviceAccount: edge, process: {agent: true}",
  ),
  staff: gateway("staff", 81),
  guests: gateway("guests", 82),
  public: networking(
    "Gateway",
    "edge/public",
    'selector: {app: edge}, servers: [{hosts: ["team/*.test"], port: {number: 80, name: a, protocol: HTTP}}]',
  ),
  site: networking(
    "VirtualService",
    "team/wiki",
    "hosts: [wiki.test], gateways: [edge/public], http: [{route: [{destination: {host: wiki}}]}]",
  ),
  route: gatewayApi(
    "HTTPRoute",
    "team/shop",
    "hostnames: [shop.example], parentRefs: [{name: staff, namespace: edge, sectionName: a}], rules: [{backendRefs: [{name: shop, port: 80}]}]",
  ),
  siteLogin: login("edge/wiki", `${select("edge")}, to: [{operation: {hosts: [wiki.test]}}]`),
  appLogin: login("team/crm", `${select("crm")}, allowBearerTokens: true`),
  deny: security(
    "AuthorizationPolicy",
    "edge/admin",
    `${STAFF}, action: DENY, rules: [{to: [{operation: {paths: ["/admin*"], methods: [PUT, POST]}}]}]`,
  ),
  office: security(
    "AuthorizationPolicy",
    "istio-system/office",
    `${select("api")}, action: DENY, rules: [{from: [{source: {notRemoteIpBlocks: [10.0.0.0/16]}}, {source: {notRequestPrincipals: ["*"]}}]}]`,
  ),
  ownDeny: security(
    "AuthorizationPolicy",
    "team/own",
    `${select("shop")}, action: DENY, rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]`,
  ),
  limit: own(
    "RateLimit",
    "istio-system/wiki",
    `${select("wiki")}, limits: [{name: a, requests: 1, per: 1s}]`,
  ),
  tokens: tokens("shop"),
  vault: app("vault"),
  required: tokens("vault").replace("issuer: b", "issuer: b, presence: REQUIRED"),
  strict: security("PeerAuthentication", "istio-system/default", "mtls: {mode: STRICT}"),
  mode: security("PeerAuthentication", "team/default", "mtls: {mode: UNSET}"),
  config: own("MeshConfig", "istio-system/mesh", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"),
  sidecar: networking("Sidecar", "team/default", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"),
};
type Edit = [name: keyof typeof MESH, old: string, now: string];
function edited(...[name, old, now]: Edit) {
  expect(MESH[name]).toContain(old);
  return { stdin: MESH[name].replace(old, now) };
}

let repo: Awaited<ReturnType<typeof openRepository>>;
beforeAll(async () => {
  repo = await openRepository();
  const stdin = Object.values(MESH).join("\n---\n");
  const { exitCode, err } = await repo.admin("apply -f - --yes", { stdin });
  expect(exitCode, err).toBe(0);
  expect(err).not.toContain("protects nothing");
});
afterAll(() => repo.close());

const LOGIN = "an OIDCAuthentication from";
const DENY = "a DENY policy from";
const rewrite = (to: string) =>
  `{matches: [{path: {value: /x}}], filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: ${to}}}}], backendRefs`;
const BY_WRITER: [...Edit, loss: string][] = [
  ["crm", "HTTP", "TCP", `${LOGIN} port 80 of workload team/crm`],
  ["crm", "app: crm", "app: other", LOGIN],
  ["tokens", "app: shop", "app: crm", LOGIN],
  ["site", "wiki.test", "wiki.test, w.test", `${LOGIN} the route of VirtualService team/wiki`],
  [
    "route",
    "{backendRefs",
    "{filters: [{type: RequestMirror, requestMirror: {backendRef: {name: wiki, port: 80}}}], backendRefs",
    LOGIN,
  ],
  ["site", "{route", "{mirror: {host: shop}, route", DENY],
  ["route", "staff", "guests", `${DENY} the route of HTTPRoute team/shop`],
  ["route", "{backendRefs", rewrite("/admin"), DENY],
  ["route", "{backendRefs", rewrite("/"), DENY],
  ["api", "app: api", "app: other", DENY],
  ["api", "process", "numTrustedProxies: 1, process", DENY],
  ["wiki", "HTTP", "TCP", "RateLimit istio-system/wiki"],
  ["wiki", ", protocol: HTTP", "", "RateLimit istio-system/wiki"],
  ["wiki", "HTTP", "HTTP, whileAgentIsDown: OPEN", "STRICT mTLS"],
  ["api", "HTTP", "HTTP, whileAgentIsDown: OPEN", DENY],
  ["mode", "UNSET", "PERMISSIVE", "STRICT mTLS"],
  ["sidecar", "REGISTRY_ONLY", "ALLOW_ANY", "REGISTRY_ONLY"],
];

test.each<[...Edit, loss: string]>([
  ...BY_WRITER,
  [
    "required",
    "REQUIRED",
    "OPTIONAL",
    "the requirement of a token from port 80 of workload team/vault",
  ],
  ["siteLogin", "wiki.test", "wkii.test", `${LOGIN} port 80 of workload edge/edge`],
  ["siteLogin", "hosts:", "notPaths: [/a], hosts:", LOGIN],
  ["siteLogin", "hosts:", 'ports: ["443"], hosts:', LOGIN],
  ["siteLogin", "issuer", "allowBearerTokens: true, issuer", LOGIN],
  ["siteLogin", "issuer", "allowUnverifiedEmail: true, issuer", LOGIN],
  ["edge", "process", "numTrustedProxies: 1, process", LOGIN],
  ["public", "HTTP", "TCP", LOGIN],
  ["deny", "name: staff", "name: guests", DENY],
  ["deny", "/admin*", "/admin/*", DENY],
  ["deny", "PUT, ", "", `${DENY} port 81 of workload edge/edge (methods: PUT, paths: /admin*)`],
  ["office", "/16", "/8", DENY],
  ["ownDeny", '"80"', '"81"', DENY],
  ["ownDeny", "[GET]", "[GET], notMethods: [HEAD]", DENY],
])("a lost protection needs a confirmation: %s, %p to %p", async (name, old, now, loss) => {
  const { out, err } = await repo.admin("diff -f - -o json", edited(name, old, now));
  expect(err).toContain(`removes ${loss}`);
  expect(JSON.parse(out).risks).toContain("weaker-security");
});

test.each<Edit>([
  ["siteLogin", "wiki.test", '"*.TEST"'],
  ["deny", "PUT, POST]", "PUT]}}, {operation: {notMethods: [PUT, GET]"],
  ["deny", STAFF, select("edge")],
  ["office", "/16", "/24"],
  ["route", "shop.example", "store.example"],
  ["route", "{backendRefs", rewrite("/images")],
  ["site", "{route", "{match: [{uri: {prefix: /a}}], route"],
  ["staff", "81", "83"],
  ["crm", "HTTP", "HTTP2"],
  ["crm", "app: crm", "app: crm, version: v2"],
])("an equal or wider protection needs no confirmation: %s, %p to %p", async (name, old, now) => {
  const { out, err } = await repo.admin("diff -f - -o json", edited(name, old, now));
  expect(JSON.parse(out).risks, err).toEqual([]);
});

test.each<[...Edit, loss: string]>([...BY_WRITER, ["tokens", "app: shop", "app: api", DENY]])(
  "a writer cannot remove an admin's protection: %s, %p to %p",
  async (name, old, now, loss) => {
    const { version } = await repo.stored();
    const { err } = await repo.writer("apply -f - --yes", edited(name, old, now));
    expect(err).toMatch(new RegExp(`removes ${loss}.*which an admin requires`));
    expect((await repo.stored()).version).toBe(version);
  },
);

test.each<Edit>([
  ["site", "host: wiki}", "host: crm}"],
  ["site", "{route", "{match: [{uri: {prefix: /a}}], route"],
  ["site", "{route: [{destination: {host: wiki}}]", "{directResponse: {status: 404}"],
])("a writer cannot drop a login in two changes: %s, %p to %p", async (name, old, now) => {
  // The DENY of the team's other listener then applies to all its hosts.
  await repo.admin("apply -f - --yes", edited("deny", STAFF, select("edge")));
  const apply = (...edit: Edit) => repo.writer("apply -f - --yes", edited(...edit));
  expect((await apply(name, old, now)).exitCode).toBe(0);
  const second = await apply(
    "site",
    "wiki.test], gateways: [edge/public], http: [{",
    "w.test], gateways: [edge/public], http: [{match: [{uri: {prefix: /b}}], ",
  );
  expect(second.err).toMatch(
    /OIDCAuthentication .*first route needs the protections of \*.test:80/,
  );
  expect((await apply("site", "", "")).exitCode).toBe(0);
  await repo.admin("apply -f - --yes", { stdin: MESH.deny });
});

test("a route to the same app under another service's name loses the login", async () => {
  const alias = edited(
    "wiki",
    "services: [",
    "services: [{name: alias, ports: [{port: 80, protocol: HTTP}]}, ",
  );
  const stdin = `${alias.stdin}\n---\n${MESH.site.replaceAll("wiki", "alias")}`;
  expect((await repo.admin("diff -f -", { stdin })).err).toContain(`removes ${LOGIN} the route`);
});

test("a PolicyTest applies the policies of the Gateway whose route serves the host", async () => {
  const put = (host: string, verdict: string) =>
    `{from: plaintext, to: edge, port: 81, method: PUT, path: /admin, host: ${host}, expect: ${verdict}}`;
  const cases = [put("shop.test", "DENY"), put("wiki.test", "ALLOW, assume: [LOGIN]")];
  const { resources } = readResources(
    Object.values({
      ...MESH,
      public: edited("public", "80", "81").stdin,
      route: edited("route", "shop.example", "shop.test").stdin,
      test: own("PolicyTest", "edge/hosts", `cases: [${cases}]`),
    }).join("\n---\n"),
    "mesh.yaml",
  );
  expect(resources.at(-1)?.kind).toBe("PolicyTest");
  expect(await testPolicies(resources, "mesh")).toEqual([]);
});

test("status lists open ports and protections that were confirmed to select nothing, and stays healthy", async () => {
  const notices = async () => {
    const { out, err, exitCode } = await repo.admin("status");
    expect([exitCode, err.includes("warning")]).toEqual([0, false]);
    return out.match(/(?<=^notice: )[^;]*/gm);
  };
  const open = (name: string) =>
    `workload team/${name}: no policy restricts which members may call port 80`;
  const office = expect.stringMatching(
    /istio-system\/office: .* no token is verified at team\/api/,
  );
  expect(await notices()).toEqual([office, open("shop"), open("vault"), open("wiki")]);
  const typo = await repo.admin("apply -f - --yes", edited("siteLogin", "wiki.test", "wkii.test"));
  expect(typo.err).toContain("protects nothing there: wkii.test");
  await repo.admin("apply -f - --yes", edited("appLogin", "app: crm", "app: cmr"));
  // A writer may weaken its own policy.
  await repo.writer("apply -f - --yes", edited("ownDeny", '"80"', '"81"'));
  expect(await notices()).toEqual([
    expect.stringMatching(/^AuthorizationPolicy team\/own: names ports .*: 81$/),
    "OIDCAuthentication team/crm: selects no workload (app=cmr, with a port), so it protects nothing there",
    expect.stringMatching(/^OIDCAuthentication edge\/wiki: names hosts .*: wkii.test$/),
    office,
    ...["crm", "shop", "vault", "wiki"].map(open),
  ]);
  await repo.admin("apply -f - --yes", edited("api", "HTTP", "HTTP, whileAgentIsDown: OPEN"));
  expect(await notices()).toContainEqual(expect.stringMatching(/team\/api: .* port 80 .* down/));
});

test("a writer cannot relabel a TCP port that a login closes", async () => {
  const { stdin } = edited("crm", "HTTP", "TCP");
  await repo.admin("apply -f - --yes", { stdin: `${stdin}\n---\n${MESH.appLogin}` });
  const relabelled = { stdin: stdin.replace("app: crm", "app: other") };
  expect((await repo.writer("apply -f - --yes", relabelled)).err).toContain("an admin requires");
});

test("a writer cannot rewrite a login's public path into a protected one", async () => {
  await repo.admin(
    "apply -f - --yes",
    edited("siteLogin", "hosts:", 'notPaths: ["/static/*"], hosts:'),
  );
  for (const rule of [
    "rewrite: {uriRegexRewrite: {match: ^/static, rewrite: /admin}}",
    "match: [{uri: {prefix: /static}}], rewrite: {uri: /}",
  ]) {
    const { err } = await repo.writer(
      "apply -f - --yes",
      edited("site", "{route", `{${rule}, route`),
    );
    expect(err).toContain("an admin requires");
  }
});

test("a mistyped trust domain gets a warning", async () => {
  const from = "from: [{source: {principals: [mesh.tset/ns/team/sa/wiki]}}], to:";
  expect((await repo.admin("diff -f -", edited("ownDeny", "to:", from))).err).toContain(
    "the trust domain",
  );
});
