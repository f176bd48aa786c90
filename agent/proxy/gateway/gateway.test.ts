// Tests Istio Gateways: host routing, policies, forwarded headers, TLS termination, the PROXY
// protocol and TCP routes.
import { describe, expect, test } from "bun:test";
import { explainDecision } from "#agent/policy/explain/explain-decision.ts";
import { explainQuery } from "#agent/policy/explain/query.ts";
import { snapshotDirectory } from "#agent/policy/explain/snapshot-directory.ts";
import { GatewayMesh, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";

const gateway = (servers: string, more = ""): string => `
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers: ${servers}
${more}---
`;
const HTTP = "[{ port: { number: 80, name: http, protocol: HTTP }, hosts: ['*'] }]";
const rule = (spec: string, name = "web"): string => `
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: ${name} }
spec: ${spec}
---
`;
const TO_WEB = "http: [{ route: [{ destination: { host: web } }] }]";

/** Adds `field` to the gateway's Workload. */
function trustProxies(world: GatewayMesh, field: string): void {
  const spec = '"process":{"agent":true}';
  world.use(JSON.parse(JSON.stringify(world.resources).replace(spec, `${spec},${field}`)));
}

/** Pairs of a request and its expected response. */
type Rows = readonly (readonly [string, string])[];
function expectResponses(world: GatewayMesh, rows: Rows, port = 80): void {
  expect(rows.map(([request]) => [request, world.response(request, port)])).toEqual(
    rows.map((row) => [...row]),
  );
}

test("a gateway counts its 503 for a service without endpoints under that service", () => {
  const world = new GatewayMesh(
    gateway(HTTP) + rule(`{ hosts: [a.com], gateways: [public], ${TO_WEB} }`),
  );
  world.use(
    world.resources.map((document) =>
      document.kind === "Workload" && document.metadata.name === "web"
        ? { ...document, spec: { ...(document.spec as object), hosts: ["absent"] } }
        : document,
    ),
  );
  for (const host of ["b.com", "a.com"]) world.response(`GET /; host: ${host}`, 80);
  const count = (response_flags: string, destination_service_name: string) =>
    world.mesh.client.count("istio_requests_total", { response_flags, destination_service_name });
  expect([count("UH", "web"), count("NR", "PassthroughCluster")]).toEqual([1, 1]);
});

describe("a gateway routes by host", () => {
  test("in the order of age, which exportTo cannot change", () => {
    const newer = `{ hosts: [a.com], gateways: [public], exportTo: [., istio-system], ${TO_WEB.replace("web", "api")} }`;
    const rules = rule(`{ hosts: [a.com], gateways: [public], ${TO_WEB} }`, "a") + rule(newer, "b");
    expectResponses(new GatewayMesh(gateway(HTTP) + rules, ["web", "api"]), [
      ["GET /; host: a.com", "200 web"],
    ]);
  });

  test("with exact names, wildcards, ports and any letter case", () => {
    const world = new GatewayMesh(
      gateway(HTTP) +
        rule(`{ hosts: [shop.example.com], gateways: [public], ${TO_WEB} }`) +
        rule(
          "{ hosts: ['*.example.com'], gateways: [default/public], http: [{ route: [{ destination: { host: api } }] }] }",
          "api",
        ),
      ["web", "api"],
    );
    expectResponses(world, [
      ["GET /; host: shop.example.com", "200 web"],
      ["GET /; host: SHOP.example.com:80", "200 web"],
      ["GET /; host: shop.example.com.", "200 web"],
      ["GET /; host: other.example.com", "200 api"],
      ["GET /; host: a.b.example.com", "200 api"],
      ["GET /; host: example.com", "404"],
      ["GET /; host: example.org", "404"],
      ["GET /; host: 198.51.100.1", "404"],
    ]);
  });

  test("with wildcards for part of a label, the longest first", () => {
    const api = "http: [{ route: [{ destination: { host: api } }] }]";
    const hosts = "hosts: ['*-dev.example.com', '*.example.org']";
    const responsesFor = (servers: string, port: number, isByTls = false): string[] => {
      const world = new GatewayMesh(
        gateway(servers) +
          rule(`{ hosts: ['*-dev.example.com'], gateways: [public], ${TO_WEB} }`) +
          rule(
            `{ hosts: ['*a-dev.example.com', '*.example.org'], gateways: [public], ${api} }`,
            "api",
          ),
        ["web", "api"],
      );
      return ["b-dev.example.com", "c.b-dev.example.com", "aa-dev.example.com", "x.example.org"]
        .concat("-dev.example.com", "dev.example.com", "b-prod.example.com")
        .map((host) => world.response(`GET /; host: ${host}`, port, isByTls ? host : undefined));
    };
    const found = ["200 web", "200 web", "200 api", "200 api"];
    const http = `[{ port: { number: 80, name: http, protocol: HTTP }, ${hosts} }]`;
    expect(responsesFor(http, 80)).toEqual([...found, "404", "404", "404"]);
    const tls = "tls: { mode: SIMPLE, credentialName: a }";
    const https = `[{ port: { number: 443, name: https, protocol: HTTPS }, ${hosts}, ${tls} }]`;
    expect(responsesFor(https, 443, true).slice(0, 4)).toEqual(found);
    expect(responsesFor(https, 443, true).slice(4)).not.toContain("200 api");
  });

  test("for servers that share a port by binding all addresses, in any notation", () => {
    const port = (name: string) => `port: { number: 80, name: ${name}, protocol: HTTP }`;
    const rules = rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`);
    const responsesFor = (bind: string): readonly (string | undefined)[] => {
      const servers = `[{ ${port("a")}, hosts: [a.com], bind: "${bind}" }, { ${port("b")}, hosts: [b.com] }]`;
      const world = new GatewayMesh(gateway(servers) + rules);
      const addresses = world.mesh.client.plane.view?.snapshot.gateways?.map(
        ({ address }) => address,
      );
      return [...(addresses ?? []), world.response("GET /; host: b.com")];
    };
    for (const all of ["0.0.0.0", "::", "0:0::0"])
      expect(responsesFor(all)).toEqual([undefined, "200 web"]);
    expect(responsesFor("10.0.0.1")).toEqual(["10.0.0.1", undefined, "404"]);
  });

  test("only for hosts that the Gateway lists, and for rules that name the Gateway", () => {
    const servers =
      "[{ port: { number: 80, name: http, protocol: HTTP }, hosts: ['*.example.com', 'default/a.example.org', 'other/b.example.org'] }]";
    const world = new GatewayMesh(
      gateway(servers) +
        rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`) +
        rule(`{ hosts: [c.example.com], gateways: [another], ${TO_WEB} }`, "elsewhere"),
    );
    expectResponses(world, [
      ["GET /; host: a.example.com", "200 web"],
      ["GET /; host: a.example.org", "200 web"],
      ["GET /; host: b.example.org", "404"],
      ["GET /; host: c.example.org", "404"],
    ]);
  });

  test.each([
    "",
    "match: [{ uri: { prefix: / } }],",
    "match: [{ uri: { regex: '.*' } }],",
    "match: [{ headers: {}, sourceLabels: { istio: ingressgateway } }],",
  ])("with the rules of several VirtualServices merged, and catch-all rules last: %s", (match) => {
    const to = (host: string) => `route: [{ destination: { host: ${host} } }]`;
    const never = `{ match: [{ uri: { prefix: /never } }], ${to("api")} }`;
    const world = new GatewayMesh(
      gateway(HTTP) +
        rule(
          `{ hosts: ['*'], gateways: [public], http: [{ ${match} ${to("web")} }, ${never}] }`,
          "a",
        ) +
        rule(
          `{ hosts: ['*'], gateways: [public], http: [{ match: [{ uri: { prefix: /api } }], ${to("api")} }] }`,
          "b",
        ),
      ["web", "api"],
    );
    expectResponses(world, [
      ["GET /api/x; host: a", "200 api"],
      ["GET /x; host: a", "200 web"],
      ["GET /never; host: a", "200 web"],
    ]);
  });

  test("with matches limited to the gateways and ports that they name", () => {
    const match = (matcher: string, to: string) =>
      `{ match: [${matcher}], route: [{ destination: { host: ${to} } }] }`;
    const servers =
      "[{ port: { number: 80, name: a, protocol: HTTP }, hosts: ['*'] }, { port: { number: 81, name: b, protocol: HTTP }, hosts: ['*'] }]";
    const world = new GatewayMesh(
      gateway(servers) +
        rule(
          `{ hosts: [web], gateways: [mesh, public], http: [${match("{ gateways: [mesh] }", "api")}, ${match("{ port: 81 }", "api")}, ${match("{ sourceLabels: { istio: other } }", "api")}, ${match("{ gateways: [public] }", "web")}] }`,
        ),
      ["web", "api"],
    );
    expect(world.response("GET /; host: web")).toBe("200 web");
    expect(world.response("GET /; host: web.default.mesh")).toBe("200 web");
    expect(world.response("GET /; host: web", 81)).toBe("200 api");
  });
});

describe("requests at a gateway", () => {
  test("a gateway-only rule does not affect routing within the mesh", () => {
    const world = new GatewayMesh(
      gateway(HTTP) +
        rule("{ hosts: [web], gateways: [public], http: [{ directResponse: { status: 418 } }] }"),
    );
    expect(world.response("GET /; host: web")).toBe("418");
    const routes = world.mesh.client.plane.view?.snapshot.services[0]?.ports[0]?.httpRoutes;
    expect(routes?.map(({ name }) => name)).toEqual(["default"]);
  });

  test("httpsRedirect redirects to the same URL with https, even without a route", () => {
    const servers =
      "[{ port: { number: 80, name: http, protocol: HTTP }, hosts: [a.example.com, b.example.com], tls: { httpsRedirect: true } }]";
    const world = new GatewayMesh(
      gateway(servers) + rule(`{ hosts: [a.example.com], gateways: [public], ${TO_WEB} }`),
    );
    expectResponses(world, [
      ["GET /x?y=z; host: a.example.com", "301 https://a.example.com/x?y=z"],
      ["GET /; host: b.example.com", "301 https://b.example.com/"],
      ["GET /; host: c.example.com", "404"],
    ]);
  });

  test("the policies and rate limits of the gateway's workload apply before routing", () => {
    const world =
      new GatewayMesh(`${gateway(HTTP)}${rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`)}
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: no-admin, namespace: istio-system }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  action: DENY
  rules: [{ to: [{ operation: { paths: [/admin], ports: ["80"] } }] }]
---
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: two, namespace: istio-system }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  limits: [{ name: all, requests: 2, per: 1h }]
`);
    const refused = world.rawResponse("GET /admin; host: a");
    const { plane, decisions } = world.mesh.client;
    const snapshot = plane.view?.snapshot;
    const recorded = decisions.find(/x-ironmesh-decision: (\S+)/.exec(refused)?.[1] ?? "");
    if (snapshot === undefined || recorded === undefined) throw new Error("nothing to explain");
    const reason = "AuthorizationPolicy istio-system/no-admin denies it: spec.rules[0] matches";
    expect(explainDecision(recorded, snapshot).reason).toBe(reason);
    const question = { from: "plaintext", to: "edge", port: 80, path: "/admin" };
    const explained = explainQuery(snapshotDirectory(snapshot), question);
    expect(explained.ok && explained.value.results[0]?.explanation.reason).toBe(reason);
    expectResponses(world, [
      ["GET /admin; host: a", "403"],
      ["GET /1; host: a", "200 web"],
      ["GET /2; host: a", "200 web"],
      ["GET /3; host: a", "429"],
    ]);
  });

  test("a fault with delay and abort applies both, and counts once against the rate limit", () => {
    const always = "percentage: { value: 100 }";
    const fault = `{ delay: { fixedDelay: 2s, ${always} }, abort: { httpStatus: 418, ${always} } }`;
    const world = new GatewayMesh(`${gateway(HTTP)}${rule(
      `{ hosts: ['*'], gateways: [public], http: [{ fault: ${fault}, route: [{ destination: { host: web } }] }] }`,
    )}
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: two, namespace: istio-system }
spec: { selector: { matchLabels: { istio: ingressgateway } }, limits: [{ name: all, requests: 2, per: 1h }] }
`);
    expect(world.response("GET /; host: a", 80, undefined, 1_900)).toBe("");
    expect(world.response("GET /; host: a", 80, undefined, 2_100)).toBe("418");
    expect(world.response("GET /; host: a")).toBe("429");
    expect(world.reached).toEqual([]);
  });

  test("a rate limit by address counts each client, also behind trusted proxies", () => {
    const limit = (by: string): string => `
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: each, namespace: istio-system }
spec: { selector: { matchLabels: { istio: ingressgateway } }, limits: [{ name: all, requests: 1, per: 1h${by} }] }
`;
    const statuses = (by: string, isBehindProxy = false): string[] => {
      const routes = gateway(HTTP) + rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`);
      const world = new GatewayMesh(routes + limit(by));
      if (isBehindProxy) trustProxies(world, '"numTrustedProxies":1');
      const clients = ["2001:db8::1", "2001:db8::2", "203.0.113.1", "203.0.113.2"];
      return clients.map((address) => {
        const client = world.dial(80, isBehindProxy ? "10.0.0.9" : address);
        const forwarded = isBehindProxy ? `x-forwarded-for: ${address}\r\n` : "";
        client?.send(`GET / HTTP/1.1\r\nhost: a\r\n${forwarded}\r\n`);
        world.mesh.clock.pass(100);
        return client?.text.slice(9, 12) ?? "";
      });
    };
    for (const isBehindProxy of [false, true]) {
      const each = statuses(", by: { address: true }", isBehindProxy);
      expect(each).toEqual(["200", "429", "200", "200"]); // The two IPv6 clients share one /64.
    }
    expect(statuses("")).toEqual(["200", "429", "429", "429"]);
  });

  test("the app sees the client's address, and the gateway as its caller", () => {
    const world = new GatewayMesh(
      gateway(HTTP) + rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`),
    );
    const seen = world.rawResponse(
      "GET /; host: a; x-forwarded-for: 203.0.113.9; x-forwarded-proto: https; x-forwarded-client-cert: By=me",
    );
    expect(seen).toContain("x-forwarded-for: 203.0.113.9,198.51.100.7\r\n");
    expect(seen.match(/x-forwarded-for/g)).toHaveLength(1);
    expect(seen).toContain("x-forwarded-proto: http\r\n");
    expect(seen).toContain("URI=spiffe://mesh/ns/istio-system/sa/edge");
    expect(seen).not.toContain("By=me");
  });

  test("a route on x-forwarded-for sees the client's address at its end", () => {
    const from = (match: string, host: string) =>
      `{ match: [{ headers: { x-forwarded-for: ${match} } }], route: [{ destination: { host: ${host} } }] }`;
    const routes = [
      from("{ exact: 203.0.113.9 }", "api"),
      from("{ regex: '(.*,)?198.51.100.7' }", "web"),
    ];
    const rules = rule(`{ hosts: ['*'], gateways: [public], http: [${routes}] }`);
    expectResponses(new GatewayMesh(gateway(HTTP) + rules, ["web", "api"]), [
      ["GET /; host: a", "200 web"],
      ["GET /; host: a; x-forwarded-for: 203.0.113.9", "200 web"],
      ["GET /; host: a; x-forwarded-for: 203.0.113.9; x-forwarded-for: 203.0.113.9", "200 web"],
    ]);
  });

  test.each([
    ["ALLOW", "203.0.113.9", ["403", "403", "403"]],
    ["ALLOW", "198.51.100.7", ["200 web", "403", "403"]],
    ["ALLOW", "*,198.51.100.7", ["403", "200 web", "200 web"]],
    ["DENY", "198.51.100.7", ["403", "200 web", "200 web"]],
    ["DENY", "*198.51.100.7", ["403", "403", "403"]],
  ])("%s of x-forwarded-for %s sees the client's address at its end", (action, value, wanted) => {
    const world =
      new GatewayMesh(`${gateway(HTTP)}${rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`)}
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: by-header, namespace: istio-system }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  action: ${action}
  rules: [{ when: [{ key: "request.headers[X-Forwarded-For]", values: ["${value}"] }] }]
`);
    const requests = [0, 1, 2].map(
      (lines) => `GET /; host: a${"; x-forwarded-for: 203.0.113.9".repeat(lines)}`,
    );
    expect(requests.map((request) => world.response(request))).toEqual(wanted);
  });

  test("useSourceIp distinguishes clients behind one trusted proxy", () => {
    const byAddress = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: web }
spec: { host: web, trafficPolicy: { loadBalancer: { consistentHash: { useSourceIp: true } } } }
---
`;
    const yaml = gateway(HTTP) + rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`);
    const world = new GatewayMesh(yaml + byAddress, ["web-v1", "web-v2"]);
    const served = (): string[] =>
      Array.from({ length: 12 }, (_, i) =>
        world.response(`GET /; host: a; x-forwarded-for: 203.0.113.${i}`),
      );
    expect(new Set(served()).size).toBe(1); // Without a trusted proxy the header could be forged.
    trustProxies(world, '"numTrustedProxies":1');
    const chosen = served();
    expect(new Set(chosen)).toEqual(new Set(["200 web-v1", "200 web-v2"]));
    expect(served()).toEqual(chosen);
  });

  test("gateway and app log the same request id, whether given or generated", () => {
    const yaml = gateway(HTTP) + rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`);
    const world = new GatewayMesh(yaml);
    const idsOf = (fields: string): unknown[] => {
      const text = world.rawResponse(`GET /; host: a${fields}`);
      const records = [world.mesh.client, world.mesh.server].map((host) => host.records().at(-1));
      const seen = /x-request-id: (\S+)/.exec(text)?.[1];
      return [seen, ...records.map((record) => record?.["request_id"])];
    };
    expect(idsOf("; x-request-id: mine")).toEqual(["mine", "mine", "mine"]);
    const [made, ...logged] = idsOf("");
    expect(made).toMatch(/^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f-]{21}$/);
    expect(logged).toEqual([made, made]);
    expect(idsOf("")).not.toContain(made);
  });

  test("forged proxy and agent headers reach neither policies nor the app", () => {
    const world =
      new GatewayMesh(`${gateway(HTTP)}${rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`)}
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: internal, namespace: istio-system }
spec:
  action: DENY
  rules: [{ when: [{ key: "request.headers[x-envoy-upstream-rq-timeout-ms]", values: ["1"] }] }]
`);
    const forged = [
      "x-envoy-internal: true",
      "X-Envoy-Upstream-Rq-Timeout-Ms: 1",
      "x_envoy_retry_on: 5xx",
      "x-ironmesh-scheme: https",
      "x-ironmesh-decision: forged",
      "x_forwarded_for: 203.0.113.9",
      "X.Forwarded.Proto: forged",
      "x_forwarded_client_cert: forged",
    ];
    const seen = world.rawResponse(["GET /; host: a; x-environment: blue", ...forged].join("; "));
    expect(seen).toStartWith("HTTP/1.1 200 ");
    expect(seen).toContain("x-environment: blue\r\n");
    expect(seen).not.toMatch(/x.envoy|x-ironmesh|forged|203\.0\.113\.9/i);
  });

  test("a route can copy parts of the client certificate into headers", () => {
    const tls = "tls: { mode: MUTUAL, credentialName: a }";
    const parts = ["SUBJECT", "URI_SAN", "DNS_SAN", "FINGERPRINT_256"];
    const set = parts.map((part, i) => `x-${i}: '<%DOWNSTREAM_PEER_${part}%>'`).join();
    const world = new GatewayMesh(
      gateway(`[{ port: { number: 443, name: https, protocol: HTTPS }, hosts: ['*'], ${tls} }]`) +
        rule(
          `{ hosts: ['*'], gateways: [public], http: [{ headers: { request: { set: { ${set} } } }, route: [{ destination: { host: web } }] }] }`,
        ),
    );
    const forwardedCert = (certificate: string | undefined): string[] => {
      world.certificate = certificate;
      const seen = world.rawResponse("GET /; host: a", 443, "a.example.com");
      return parts.map((_, i) => new RegExp(`x-${i}: <(.*)>`).exec(seen)?.[1] ?? "none");
    };
    const names =
      'Subject="CN=a\\,b;URI=x,O=Shop";URI=spiffe://a/b;URI="http://c\\"d";DNS=a.example';
    expect(forwardedCert(`Hash=ab12;Cert="pem";${names}`)).toEqual([
      "CN=a\\,b;URI=x,O=Shop",
      'spiffe://a/b,http://c"d',
      "a.example",
      "ab12",
    ]);
    expect(forwardedCert(undefined)).toEqual(["", "", "", ""]);
  });

  test("a mesh client's URI SAN is its identity", () => {
    const tls = "tls: { mode: ISTIO_MUTUAL }";
    const set = "set: { x-by: '%DOWNSTREAM_PEER_URI_SAN% %DOWNSTREAM_PEER_SUBJECT%.' }";
    const world = new GatewayMesh(
      gateway(`[{ port: { number: 443, name: https, protocol: HTTPS }, hosts: ['*'], ${tls} }]`) +
        rule(
          `{ hosts: ['*'], gateways: [public], http: [{ headers: { request: { ${set} } }, route: [{ destination: { host: web } }] }] }`,
        ),
    );
    const member = "spiffe://mesh/ns/default/sa/ann";
    const client = world.dial(443, "10.0.0.9", member);
    client?.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
    world.mesh.clock.pass(100);
    expect(client?.text).toContain(`x-by: ${member} .\r\n`);
  });

  test("a route cannot set x-forwarded-client-cert", () => {
    const set = "headers: { request: { set: { x-forwarded-client-cert: Hash=1, x-set: yes } } }";
    const world = new GatewayMesh(
      gateway(HTTP) +
        rule(
          `{ hosts: ['*'], gateways: [public], http: [{ ${set}, route: [{ destination: { host: web } }] }] }`,
        ),
    );
    const seen = world.rawResponse("GET /; host: a");
    expect(seen).toContain("x-set: yes\r\n");
    expect(seen).not.toContain("Hash=1");
  });

  test("a rule change applies to the next request of an open connection", () => {
    const world = new GatewayMesh(
      gateway(HTTP) + rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`),
    );
    const client = world.dial(80);
    const request = (): string => {
      client?.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
      world.mesh.clock.pass(100);
      return client?.take().slice(9, 12) ?? "";
    };
    expect(request()).toBe("200");
    world.use(world.resources.filter(({ kind }) => kind !== "VirtualService"));
    expect(request()).toBe("404");
    world.use(world.resources.filter(({ kind }) => kind !== "Gateway"));
    world.mesh.clock.pass(10);
    expect(client?.hasEnded).toBe(true);
    expect(world.mesh.bugs).toEqual([]);
  });

  test("a request in progress completes when its Gateway is deleted, and its connection then closes", () => {
    const world = new GatewayMesh(
      gateway(HTTP) + rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`),
    );
    const client = world.dial(80);
    client?.send("POST /?delay=50 HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\nab");
    world.mesh.clock.pass(10);
    expect(client?.text).toBe("");
    world.use(world.resources.filter(({ kind }) => kind !== "Gateway"));
    client?.send("cd");
    world.mesh.clock.pass(100);
    expect(client?.text).toStartWith("HTTP/1.1 200 ");
    expect(client?.text).toContain("\r\nconnection: close\r\n");
    expect(client?.hasEnded).toBe(true);
  });
});

/** A TCP app that echoes everything it receives. */
const CACHE = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: cache }
spec:
  hosts: [apps]
  serviceAccount: cache
  process: { user: cache }
  services: [{ name: cache, ports: [{ port: 6379, protocol: TCP }] }]
---
`;

describe("several VirtualServices at a gateway", () => {
  const toApi = (match: string) =>
    `{ match: [{ ${match} }], route: [{ destination: { host: api } }] }`;
  const responseOf = (yaml: string): string =>
    new GatewayMesh(gateway(HTTP) + yaml, ["web", "api"]).response("GET /; host: a.example");
  const site = (host: string, spec: string, name: string) =>
    rule(`{ hosts: ['${host}'], gateways: [public], ${spec} }`, name);

  test("a wildcard serves a host that has routes only for another port", () => {
    expect(
      responseOf(site("a.example", `http: [${toApi("port: 81")}]`, "a") + site("*", TO_WEB, "b")),
    ).toBe("200 web");
  });

  test("an export to the gateway's namespace does not overtake an older public one", () => {
    const named = `exportTo: [istio-system], http: [${toApi("port: 80")}]`;
    expect(responseOf(site("*", TO_WEB, "a") + site("*", named, "b"))).toBe("200 web");
  });

  test("a server's host beside `*/*` does not merge the wildcards that cover it", () => {
    const servers = HTTP.replace("'*'", "a.example, '*/*'");
    const sites = site("*", `http: [${toApi("port: 80")}]`, "a") + site("*.example", TO_WEB, "b");
    const world = new GatewayMesh(gateway(servers) + sites, ["web", "api"]);
    expect(world.response("GET /; host: a.example")).toBe("200 web");
  });

  test("the rules for each of a port's Gateways apply", () => {
    const http = [toApi("gateways: [public], uri: { exact: /a }"), toApi("gateways: [second]")];
    const second = gateway(HTTP).replace("public", "second");
    expect(
      responseOf(second + rule(`{ hosts: ['*'], gateways: [public, second], http: [${http}] }`)),
    ).toBe("200 api");
  });
});

describe("client TLS at a gateway", () => {
  const server = (name: string, host: string, mode: string) =>
    `{ port: { number: 443, name: ${name}, protocol: HTTPS }, hosts: [${host}], tls: { mode: ${mode}, credentialName: ${name} } }`;
  const world = new GatewayMesh(
    gateway(
      `[${server("open", "'*.example.com'", "SIMPLE")}, ${server("inner", "inner.example.com", "MUTUAL")}, ${server("rest", "passed.example.org", "PASSTHROUGH")}, ${server("more", "passed.example.com", "PASSTHROUGH")}]`,
    ) +
      rule(`{ hosts: ['*.example.com'], gateways: [public], ${TO_WEB} }`) +
      rule(
        "{ hosts: [inner.example.com], gateways: [public], http: [{ route: [{ destination: { host: api } }] }] }",
        "inner",
      ) +
      rule(
        "{ hosts: [passed.example.org], gateways: [public], tls: [{ match: [{ sniHosts: [passed.example.org] }], route: [{ destination: { host: cache } }] }] }",
        "passed",
      ) +
      CACHE,
    ["web", "api"],
  );
  const request = (host: string, serverName: string): string =>
    world.response(`GET /; host: ${host}`, 443, serverName);

  test("the server name selects the certificate, TLS settings and hosts", () => {
    expect(request("shop.example.com", "shop.example.com")).toBe("200 web");
    expect(world.hellos.at(-1)?.terms).toEqual({
      credentials: [{ name: "open" }],
      minVersion: "TLSv1.2",
      maxVersion: "TLSv1.3",
      alpn: ["h2", "http/1.1", "http/1.0"],
    });
    expect(request("inner.example.com", "inner.example.com")).toBe("200 api");
    expect(world.hellos.at(-1)?.terms.clients).toEqual({
      isRequired: true,
      trustedCas: { name: "inner" },
    });
    expect(request("a", "elsewhere.example.org")).toBe("refused");
  });

  test("a connection to one server reaches no host of another", () => {
    expect(request("inner.example.com", "shop.example.com")).toBe("421");
    expect(request("elsewhere.example.org", "shop.example.com")).toBe("404");
  });

  test("a coalesced request for a passthrough host gets 421", () => {
    expect(request("passed.example.com", "shop.example.com")).toBe("421");
    expect(request("other.example.com", "shop.example.com")).toBe("200 web");
  });

  test("passthrough forwards the ClientHello without terminating TLS", () => {
    const before = world.hellos.length;
    const client = world.dial(443);
    client?.send(Uint8Array.from(helloFor("passed.example.org")));
    world.mesh.clock.pass(100);
    expect(client?.text).toContain("passed.example.org");
    expect(world.hellos).toHaveLength(before);
  });

  test("sniHosts `*` takes every name of the passthrough server, and no other", () => {
    const replyTo = (host: string, hello: Iterable<number>): string => {
      const passing = new GatewayMesh(
        gateway(`[${server("rest", host, "PASSTHROUGH")}]`) +
          rule(
            "{ hosts: ['*'], gateways: [public], tls: [{ match: [{ sniHosts: ['*'] }], route: [{ destination: { host: cache } }] }] }",
          ) +
          CACHE,
        ["web", "api"],
      );
      const client = passing.dial(443);
      client?.send(Uint8Array.from(hello));
      passing.mesh.clock.pass(100);
      return client?.text ?? "";
    };
    expect(replyTo("'*'", helloFor("a.example.org"))).toContain("a.example.org");
    expect(replyTo("'*'", helloFor(undefined))).not.toBe("");
    expect(replyTo("'*.example.org'", helloFor("a.example.org"))).toContain("a.example.org");
    expect(replyTo("'*.example.org'", helloFor("a.example.com"))).toBe("");
  });

  test("the app gets the client's real certificate, never a forged header", () => {
    const forged = "x-forwarded-client-cert: Hash=1; x_forwarded_client_cert: Hash=2";
    const seenBy = (host: string) =>
      /x-forwarded-client-cert: (.*)\r/.exec(
        world.rawResponse(`GET /; host: ${host}; ${forged}`, 443, host),
      )?.[1];
    const own =
      /^By=spiffe:\/\/mesh\/ns\/default\/sa\/\w+;URI=spiffe:\/\/mesh\/ns\/istio-system\/sa\/edge$/;
    expect(seenBy("inner.example.com")).toMatch(own);
    const names = `Subject="CN=ann, of the shop";URI=`;
    world.certificate = `Hash=${"a".repeat(64)};Cert="pem";${names}`;
    const [, forwardedCert, rest] =
      /^(Hash.*URI=),(.*)$/.exec(seenBy("inner.example.com") ?? "") ?? [];
    expect(forwardedCert).toBe(world.certificate);
    expect(rest).toMatch(own);
    expect(seenBy("shop.example.com")).toMatch(own);
    // If the certificate does not fit in the head, only its hash and names are sent.
    world.certificate = `Hash=${"b".repeat(64)};Cert="${"x".repeat(7_900)}";${names}`;
    expect(seenBy("inner.example.com")).toStartWith(`Hash=${"b".repeat(64)};${names},By=`);
    world.certificate = undefined;
  });

  test("the app gets x-forwarded-proto: https", () => {
    const seen = world.rawResponse("GET /; host: a.example.com", 443, "a.example.com");
    expect(seen).toContain("x-forwarded-proto: https\r\n");
  });

  test("changed client TLS settings close open connections", () => {
    const client = world.dial(443);
    client?.send(Uint8Array.from(helloFor("a.example.com")));
    world.mesh.clock.pass(10);
    client?.send("GET / HTTP/1.1\r\nhost: a.example.com\r\n\r\n");
    world.mesh.clock.pass(100);
    expect(client?.take()).toStartWith("HTTP/1.1 200 ");
    const before = world.resources;
    const changed = JSON.stringify(before).replace('"SIMPLE"', '"MUTUAL"');
    world.use(JSON.parse(changed));
    world.mesh.clock.pass(10);
    expect(client?.hasEnded).toBe(true);
    world.use(before);
  });
});

describe("behind proxies that terminate the client's TLS", () => {
  const servers =
    "[{ port: { number: 80, name: http, protocol: HTTP }, hosts: ['*'], tls: { httpsRedirect: true } }]";
  const world = new GatewayMesh(
    gateway(servers) + rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`),
  );
  const request = (scheme: string): string => `GET /a; host: a; x-forwarded-proto: ${scheme}`;

  test("x-forwarded-proto controls the https redirect only if the proxy is trusted", () => {
    expect(world.response(request("https"))).toBe("301 https://a/a");
    trustProxies(world, '"numTrustedProxies":1');
    expect(world.response(request("https"))).toBe("200 web");
    expect(world.response(request("http"))).toBe("301 https://a/a");
    expect(world.response("GET /a; host: a")).toBe("301 https://a/a");
  });
});

test("a gateway route can pass the client address from trusted proxies in a header", () => {
  const setsHeader = `http: [{ route: [{ destination: { host: web } }], headers: { request: { set: { x-from: '%DOWNSTREAM_REMOTE_ADDRESS% %DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%' } } } }]`;
  const world = new GatewayMesh(
    gateway(HTTP) +
      rule(`{ hosts: ['*'], gateways: [public.default.svc.cluster.local], ${setsHeader} }`),
  );
  const fromOf = (): string | undefined =>
    /x-from: (.*)\r\n/.exec(world.rawResponse("GET /; host: a; x-forwarded-for: 192.0.2.7"))?.[1];
  const direct = /^(\S+):\d+ (\S+)$/.exec(fromOf() ?? "") ?? [];
  expect(direct[1]).toBe(direct[2]);
  const spec = '"process":{"agent":true}';
  const trusting = `${spec},"numTrustedProxies":1`;
  world.use(JSON.parse(JSON.stringify(world.resources).replace(spec, trusting)));
  expect(fromOf()).toBe(`192.0.2.7:0 ${direct[1]}`);
});

describe("behind a load balancer with the PROXY protocol", () => {
  const world = new GatewayMesh(
    gateway(HTTP) + rule(`{ hosts: ['*'], gateways: [public], ${TO_WEB} }`),
  );
  trustProxies(world, '"proxyProtocol":true');
  const request = (...pieces: readonly string[]) => {
    const client = world.dial(80, "10.0.0.9");
    for (const piece of pieces) {
      client?.send(piece);
      world.mesh.clock.pass(20);
    }
    world.mesh.clock.pass(100);
    return client;
  };
  const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";

  test("the client address comes from the PROXY header", () => {
    for (const pieces of [
      [`PROXY TCP4 203.0.113.5 10.0.0.1 4321 80\r\n${GET}`],
      ["PROXY TCP4 203.0.113.5 10.0", ".0.1 4321 80\r\n", GET],
    ])
      expect(request(...pieces)?.text).toContain("x-forwarded-for: 203.0.113.5\r\n");
    expect(request(`PROXY UNKNOWN\r\n${GET}`)?.text).toContain("x-forwarded-for: 10.0.0.9\r\n");
    expect(world.mesh.client.records()[0]?.["downstream_remote_address"]).toBe("203.0.113.5:4321");
  });

  test("a connection without the header is closed", () => {
    const client = request(GET);
    expect(client?.text).toBe("");
    expect(client?.closed).toBeDefined();
    const silent = request();
    world.mesh.clock.pass(60_000);
    expect(silent?.closed).toBeDefined();
    expect(world.mesh.bugs).toEqual([]);
  });
});

describe("opaque TCP connections at a gateway", () => {
  const servers = "[{ port: { number: 6379, name: redis, protocol: TCP }, hosts: ['*'] }]";
  const world = (more = ""): GatewayMesh =>
    new GatewayMesh(
      `${gateway(servers)}${rule("{ hosts: ['*'], gateways: [public], tcp: [{ match: [{ port: 6379 }], route: [{ destination: { host: cache } }] }] }")}
${CACHE}${more}`,
    );
  const DENY = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: blocked, namespace: istio-system }
spec: { action: DENY, rules: [{ from: [{ source: { ipBlocks: [198.51.100.7] } }] }] }
`;

  test("follow the TCP route", () => {
    const edge = world();
    const client = edge.dial(6379);
    client?.send("PING");
    edge.mesh.clock.pass(100);
    expect(client?.text).toContain("PING");
  });

  test("count as failed if the backend has no endpoint", () => {
    const edge = world();
    edge.use(
      edge.resources.map((document) =>
        document.metadata.name === "cache"
          ? { ...document, spec: { ...(document.spec as object), hosts: ["absent"] } }
          : document,
      ),
    );
    edge.dial(6379);
    edge.mesh.clock.pass(100);
    const { client } = edge.mesh;
    expect(client.count("istio_tcp_connections_closed_total", { response_flags: "UH" })).toBe(1);
    expect(client.count("ironmesh_gateway_connections_total", { event: "failed" })).toBe(1);
  });

  test("do not pass on a privileged source port", () => {
    const edge = world();
    const { plane } = edge.mesh.client;
    const { network } = plane.deps;
    const [accept, dial] = [plane.accept.gateway.bind(plane.accept), network.dial.bind(network)];
    const privileges: unknown[] = [];
    plane.accept.gateway = (stream, serve) =>
      accept(Object.assign(stream, { peerPort: 700 }), serve);
    network.dial = (target, handler) => {
      privileges.push(target.isPrivileged);
      return dial(target, handler);
    };
    edge.dial(6379)?.send("PING");
    edge.mesh.clock.pass(100);
    expect(privileges).toEqual([false]);
  });

  test("cannot forge a client certificate header for the app", () => {
    const edge = new GatewayMesh(
      `${gateway(servers)}${rule("{ hosts: ['*'], gateways: [public], tcp: [{ route: [{ destination: { host: web } }] }] }")}`,
    );
    const client = edge.dial(6379);
    client?.send("GET / HTTP/1.1\r\nhost: web\r\nx-forwarded-client-cert: Hash=1\r\n\r\n");
    edge.mesh.clock.pass(100);
    expect(client?.text).toContain("URI=spiffe://mesh/ns/istio-system/sa/edge");
    expect(client?.text).not.toContain("Hash=1");
  });

  test("are denied by the policies of the gateway's workload, even when already open", () => {
    const open = world();
    const client = open.dial(6379);
    client?.send("PING");
    open.mesh.clock.pass(100);
    open.use([...open.resources, ...readAll(DENY)]);
    open.mesh.clock.pass(100);
    expect(client?.closed).toBeDefined();
    const other = open.dial(6379);
    open.mesh.clock.pass(100);
    expect(other?.closed).toBeDefined();
    expect(open.mesh.bugs).toEqual([]);
  });
});

test("a Gateway that selects no Workload of a host opens no listener there", () => {
  const other = gateway(HTTP).replace("ingressgateway", "egressgateway");
  expect(new GatewayMesh(other).response("GET /; host: a")).toBe("nobody listens");
});

test("a gateway ends an external client's stalled body after a minute, unless the agent sets a time", () => {
  const statusAfter = (ms: number, bodyTimeoutMs: number): string => {
    const yaml =
      gateway(HTTP) + rule(`{ hosts: [shop.example.com], gateways: [public], ${TO_WEB} }`);
    const request = "POST /?delay=999999; host: shop.example.com; content-length: 10";
    const world = new GatewayMesh(yaml, ["web"], { bodyTimeoutMs });
    return world.rawResponse(request, 80, undefined, ms).slice(9, 12);
  };
  expect([statusAfter(59_000, 0), statusAfter(61_000, 0)]).toEqual(["", "408"]);
  expect(statusAfter(61_000, 120_000)).toBe("");
});

test("a gateway ends an external client's unfinished head after 10 s", () => {
  const world = new GatewayMesh(gateway(HTTP));
  const client = world.dial(80);
  client?.send("GET / HTTP/1.1\r\nhost:");
  world.mesh.clock.pass(10_100);
  expect(client?.text).toStartWith("HTTP/1.1 408 ");
});

test("a server's alpnProtocols replace the default list, for HTTPS and for TLS", () => {
  const server = (number: number, protocol: string, alpn: string) =>
    `{ port: { number: ${number}, name: p${number}, protocol: ${protocol} }, hosts: ["*"], tls: { mode: SIMPLE, credentialName: a, alpnProtocols: [${alpn}] } }`;
  const world = new GatewayMesh(`
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec: { servers: [${server(443, "HTTPS", "http/1.1")}, ${server(8883, "TLS", "mqtt")}] }
`);
  for (const port of [443, 8_883]) world.response("GET /; host: a", port, "a.example");
  expect(world.hellos.map(({ terms }) => terms.alpn)).toEqual([["http/1.1"], ["mqtt"]]);
});
