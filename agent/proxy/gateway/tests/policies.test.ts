// Tests that a policy for a Gateway API Gateway applies to the clients of its listeners, and to no
// others on the port.
import { expect, test } from "bun:test";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { explainQuery } from "#agent/policy/explain/query.ts";
import { snapshotDirectory } from "#agent/policy/explain/snapshot-directory.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { gateway, route, to } from "#test/support/gateway/gateway-api-yaml.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";

const GROUP = "group: gateway.networking.k8s.io";
const listener = (name: string, host = ""): string =>
  `{ name: ${name}, port: 80, protocol: HTTP${host && `, hostname: "${host}"`} }`;
const attached = (name: string): string =>
  route(`{ parentRefs: [{ name: ${name} }], rules: [{ ${to("web")} }] }`, `name: ${name}`);
/** Three Gateways share port 80 of one host. */
const GATEWAYS = [
  gateway(`[${listener("shop", "shop.example.com")}, { name: other, port: 81, protocol: HTTP }]`),
  gateway(`[${listener("below", "*.example.com")}]`, "", "name: below"),
  gateway(`[${listener("rest")}]`, "", "name: rest"),
  ...["public", "below", "rest"].map(attached),
].join("");

const policy = (targets: string, rest: string, namespace = "default"): string => `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: guard, namespace: ${namespace} }
spec: { ${targets}${rest} }
---
`;
const DENY = "action: DENY, rules: [{}]";
const target = (kind: string, name: string): string =>
  `targetRefs: [{ kind: ${kind}, ${GROUP}, name: ${name} }], `;

const HOSTS = ["shop.example.com", "SHOP.example.com:80", "a.example.com", "example.org"];
function responses(yaml: string): string[] {
  const world = new GatewayMesh(GATEWAYS + yaml);
  const results = HOSTS.map((host) => world.response(`GET /; host: ${host}`, 80));
  return [...results, world.response("GET /; host: example.org", 81)];
}
const [OK, NO] = ["200 web", "403"];

test("a policy for a Gateway applies to requests for its listeners' hosts", () => {
  expect(responses("")).toEqual([OK, OK, OK, OK, OK]);
  expect(responses(policy(target("Gateway", "public"), DENY))).toEqual([NO, NO, OK, OK, NO]);
  expect(responses(policy(target("Gateway", "below"), DENY))).toEqual([OK, OK, NO, OK, OK]);
  expect(responses(policy(target("Gateway", "rest"), DENY))).toEqual([OK, OK, OK, NO, OK]);
  const allow = "rules: [{ to: [{ operation: { methods: [POST] } }] }]";
  expect(responses(policy(target("Gateway", "below"), allow))).toEqual([OK, OK, NO, OK, OK]);
});

test("a policy for a Gateway of another namespace has no effect", () => {
  const other = policy(target("Gateway", "public"), DENY, "istio-system");
  expect(responses(other)).toEqual([OK, OK, OK, OK, OK]);
});

test("a policy with unknown fields fails closed for its Gateway, even if another namespace serves it", () => {
  const world = new GatewayMesh(GATEWAYS + policy(target("Gateway", "public"), DENY));
  const responsesFor = (kind: string, spec: object): string[] => {
    const guard = (one: ResourceDocument): ResourceDocument =>
      one.metadata.name === "guard" ? { ...one, kind, spec } : one;
    world.use(world.resources.map(guard));
    return HOSTS.map((host) => world.response(`GET /; host: ${host}`, 80));
  };
  const group = "gateway.networking.k8s.io";
  const targetRefs = [{ kind: "Gateway", group, name: "public", sectionName: "shop" }];
  const deny = { action: "DENY", rules: [{}], targetRefs };
  expect(responsesFor("AuthorizationPolicy", deny)).toEqual([NO, NO, OK, OK]);
  expect(responsesFor("AuthorizationPolicy", { rules: [{}], targetRefs })).toEqual([
    NO,
    NO,
    OK,
    OK,
  ]);
  const jwtRules = [{ issuer: "a", mood: "good" }];
  expect(responsesFor("RequestAuthentication", { jwtRules, targetRefs })).toEqual([NO, NO, OK, OK]);
});

/** The example key of RFC 7517, A.1. */
const KEY = `{"kty":"EC","crv":"P-256","x":"MKBCTNIcKUSDii11ySs3526iDZ8AiTo7Tu6KPAqv7D4","y":"4Etl6SRW2YiLUrN5vfvVHuhp7x8PxltmWWlbbM4IFyM"}`;
const NONE = [false, false, false, false];

test("a RequestAuthentication for a Gateway validates only its own clients' tokens", () => {
  const refused = (targets: string): boolean[] => {
    const rules = `jwtRules: [{ issuer: a, jwks: '{"keys": [${KEY}]}' }]`;
    const yaml = policy(targets, rules).replace("AuthorizationPolicy", "RequestAuthentication");
    const world = new GatewayMesh(GATEWAYS + yaml);
    return HOSTS.map((host) => {
      const response = world.response(`GET /; host: ${host}; authorization: Bearer none`, 80);
      if (response !== "200 web") expect(response).toBe("401");
      return response === "401";
    });
  };
  expect(refused("")).toEqual([true, true, true, true]); // Rejected at the app, which is in the policy's namespace.
  expect(refused("targetRefs: [{ kind: Service, name: web }], ")).toEqual([true, true, true, true]);
  expect(refused("targetRefs: [{ kind: Service, name: api }], ")).toEqual(NONE);
  expect(refused(target("Gateway", "public"))).toEqual([true, true, false, false]);
  expect(refused(target("Gateway", "below"))).toEqual([false, false, true, false]);
  expect(refused(target("Gateway", "rest"))).toEqual([false, false, false, true]);
});

test("a policy for a GatewayClass applies to all its Gateways, from the root namespace only", () => {
  const all = target("GatewayClass", "istio");
  expect(responses(policy(all, DENY, "istio-system"))).toEqual([NO, NO, NO, NO, NO]);
  expect(responses(policy(all, DENY))).toEqual([OK, OK, OK, OK, OK]);
  const another = policy(target("GatewayClass", "nginx"), DENY, "istio-system");
  expect(responses(another)).toEqual([OK, OK, OK, OK, OK]);
});

test("a policy for a Gateway applies to TLS passthrough, by server name", () => {
  const passed = (name: string, host: string): string =>
    `${gateway(`[{ name: tls, port: 443, protocol: TLS, tls: { mode: Passthrough }, hostname: ${host} }]`, "", `name: ${name}`)}
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: { name: ${name} }
spec: { parentRefs: [{ name: ${name} }], rules: [{ ${to("web")} }] }
---
`;
  const routes = passed("one", "a.example.com") + passed("two", "b.example.com");
  const passes = (yaml: string): boolean[] => {
    const world = new GatewayMesh(routes + yaml);
    return ["a.example.com", "b.example.com"].map(
      (name) => world.rawResponse("GET /", 443, name) !== "refused",
    );
  };
  expect(passes("")).toEqual([true, true]);
  expect(passes(policy(target("Gateway", "one"), DENY))).toEqual([false, true]);
});

test("an explanation applies a Gateway's policy only to its hosts", () => {
  const world = new GatewayMesh(GATEWAYS + policy(target("Gateway", "below"), DENY));
  const snapshot = world.mesh.client.plane.view?.snapshot;
  if (snapshot === undefined) throw new Error("nothing to explain");
  const verdictOf = (host: string) => {
    const question = { from: "plaintext", to: "edge", port: 80, path: "/", host };
    const explained = explainQuery(snapshotDirectory(snapshot), question);
    return explained.ok ? explained.value.results[0]?.explanation.verdict : explained.error;
  };
  expect(HOSTS.map(verdictOf)).toEqual(["allowed", "allowed", "denied", "allowed"]);
});

test("connection.sni matches the server name of TLS that the gateway terminated", () => {
  const server = (port: number, protocol: string, tls = ""): string =>
    `{ port: { number: ${port}, name: p${port}, protocol: ${protocol} }, hosts: ['*'], ${tls} }`;
  const byName =
    "action: DENY, rules: [{ when: [{ key: connection.sni, values: ['*.example.com'] }] }]";
  const world = new GatewayMesh(`
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec: { servers: [${server(80, "HTTP")}, ${server(443, "HTTPS", "tls: { mode: SIMPLE, credentialName: a }")}] }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec: { hosts: ['*'], gateways: [public], http: [{ route: [{ destination: { host: web } }] }] }
---${policy("", byName, "istio-system")}`);
  const results = [
    world.response("GET /; host: a.example.com", 443, "a.example.com"),
    world.response("GET /; host: a.example.com", 443, "a.example.org"),
    world.response("GET /; host: a.example.com", 80),
  ];
  expect(results).toEqual([NO, OK, OK]);
});

const istioSite = (port: string, tls = ""): string => `
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: second }
spec: { servers: [{ port: { name: p, ${port} }, hosts: ['*.example.com'], ${tls} }] }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec: { hosts: [shop.example.com], gateways: [second], http: [{ route: [{ destination: { host: web } }] }] }
---
`;
const routed = (name: string, host: string): string =>
  route(
    `{ parentRefs: [{ name: ${name} }], hostnames: [${host}], rules: [{ ${to("web")} }] }`,
    `name: ${name}`,
  );
const CLOSED_ADMIN =
  routed("public", "admin.example.com") + policy(target("Gateway", "public"), DENY);

test.each([
  ["an Istio Gateway", istioSite("number: 80, protocol: HTTP")],
  [
    "a listener without a hostname",
    gateway(`[${listener("b")}]`, "", "name: b") + routed("b", "shop.example.com"),
  ],
])("beside %s, the Gateway whose route serves a host supplies its policies", (_, second) => {
  const world = new GatewayMesh(gateway(`[${listener("a")}]`) + CLOSED_ADMIN + second);
  const directory = snapshotDirectory(world.mesh.client.plane.view?.snapshot as Snapshot);
  const results = ["admin.example.com", "shop.example.com"].map((host) => {
    const explained = explainQuery(directory, { from: "plaintext", to: "edge", port: 80, host });
    const verdict = explained.ok && explained.value.results[0]?.explanation.verdict;
    return `${world.response(`GET /; host: ${host}`)} ${verdict}`;
  });
  expect(results).toEqual([`${NO} denied`, `${OK} allowed`]);
});

test("a Gateway's policies apply if the SNI selects it and the Host is that of another server", () => {
  const first = gateway(
    "[{ name: a, port: 443, protocol: HTTPS, tls: { certificateRefs: [{ name: a }] } }]",
  );
  const second = istioSite(
    "number: 443, protocol: HTTPS",
    "tls: { mode: SIMPLE, credentialName: a }",
  );
  const world = new GatewayMesh(first + CLOSED_ADMIN + second);
  expect(world.response("GET /; host: admin.example.com", 443, "example.org")).toBe(NO);
  expect(world.response("GET /; host: shop.example.com", 443, "shop.example.com")).toBe(OK);
});

test("one Gateway's ALLOW does not open the routes of another for the same host", () => {
  const allowing = (name: string, methods: string): string =>
    gateway(`[${listener(name)}]`, "", `name: ${name}`) +
    routed(name, "a.example.com") +
    policy(
      target("Gateway", name),
      `rules: [{ to: [{ operation: { methods: [${methods}] } }] }]`,
    ).replace("guard", name);
  const world = new GatewayMesh(allowing("a", "GET") + allowing("b", "GET, DELETE"));
  expect(
    ["GET", "DELETE"].map((method) => world.response(`${method} /; host: a.example.com`)),
  ).toEqual([OK, NO]);
});

test.each([target("Gateway", "rest"), "selector: { matchLabels: { app: web } }, "])(
  "a public 403 has a decision id, and names no policy: %s",
  (targets) => {
    const response = new GatewayMesh(GATEWAYS + policy(targets, DENY)).rawResponse(
      "GET /; host: a",
    );
    expect(response).toMatch(/^HTTP.1.1 403.*x-ironmesh-decision: /s);
    expect(response).not.toContain("guard");
  },
);
