// Tests HTTPRoute matching at a gateway. Test names and cases come from the Gateway API conformance
// tests.
import { describe, expect, test } from "bun:test";
import {
  expectResponses,
  gateway,
  HTTP,
  path,
  route,
  rules,
  TO_GATEWAY,
  to,
  warningsOf,
} from "#test/support/gateway/gateway-api-yaml.ts";

describe("HTTPRoute rules match requests", () => {
  test("HTTPRouteMatching: by prefix or header", () => {
    expectResponses(
      gateway(HTTP) +
        rules(
          `matches: [{ ${path("/")} }, { headers: [{ name: version, value: one }] }], ${to("v1")}`,
          `matches: [{ ${path("/v2")} }, { headers: [{ name: Version, value: two }] }], ${to("v2")}`,
        ),
      [
        ["GET /; host: a", "200 v1"],
        ["GET /example; host: a", "200 v1"],
        ["GET /; host: a; version: one", "200 v1"],
        ["GET /v2; host: a", "200 v2"],
        ["GET /v2/example; host: a", "200 v2"],
        ["GET /v2example; host: a", "200 v1"],
        ["GET /v2/?a=b; host: a", "200 v2"],
        ["GET /; host: a; version: two", "200 v2"],
        ["GET /; host: a; version: TWO", "200 v1"],
      ],
    );
  });

  test("HTTPRoutePathMatchOrder: exact paths first, then the longest prefix", () => {
    expectResponses(
      gateway(HTTP) +
        rules(
          `matches: [{ ${path("/match")} }], ${to("v3")}`,
          `matches: [{ ${path("/match/prefix/one")} }, { ${path("/match/exact", "Exact")} }], ${to("v2")}`,
          `matches: [{ ${path("/match/prefix/")} }, { ${path("/match", "Exact")} }], ${to("v1")}`,
          `matches: [{ ${path("/match/exact/one", "Exact")} }], ${to("v3")}`,
        ),
      [
        ["GET /match/exact/one; host: a", "200 v3"],
        ["GET /match/exact; host: a", "200 v2"],
        ["GET /match; host: a", "200 v1"],
        ["GET /match/prefix/one/any; host: a", "200 v2"],
        ["GET /match/prefix/any; host: a", "200 v1"],
        ["GET /match/prefix; host: a", "200 v1"],
        ["GET /match/any; host: a", "200 v3"],
        ["GET /matches; host: a", "404"],
      ],
    );
  });

  test("HTTPExactPathMatching: no subpath and no trailing slash", () => {
    expectResponses(
      gateway(HTTP) +
        rules(
          `matches: [{ ${path("/one", "Exact")} }], ${to("v1")}`,
          `matches: [{ ${path("/two", "Exact")} }], ${to("v2")}`,
        ),
      [
        ["GET /one; host: a", "200 v1"],
        ["GET /two; host: a", "200 v2"],
        ["GET /; host: a", "404"],
        ["GET /one/example; host: a", "404"],
        ["GET /two/; host: a", "404"],
        ["GET /Two; host: a", "404"],
      ],
    );
  });

  test("HTTPRouteMethodMatching: a method ranks below a path and above a header", () => {
    expectResponses(
      gateway(HTTP) +
        rules(
          `matches: [{ method: POST }], ${to("v1")}`,
          `matches: [{ method: GET }], ${to("v2")}`,
          `matches: [{ ${path("/path5")} }], ${to("v1")}`,
          `matches: [{ method: PATCH }], ${to("v2")}`,
          `matches: [{ headers: [{ name: version, value: four }] }], ${to("v3")}`,
        ),
      [
        ["POST /; host: a; content-length: 0", "200 v1"],
        ["GET /; host: a", "200 v2"],
        ["HEAD /; host: a", "404"],
        ["PATCH /path5; host: a; content-length: 0", "200 v1"],
        ["PATCH /; host: a; version: four; content-length: 0", "200 v2"],
      ],
    );
  });

  test("HTTPRouteHeaderMatching: more headers first", () => {
    const header = (name: string, value: string) => `{ name: ${name}, value: ${value} }`;
    expectResponses(
      gateway(HTTP) +
        rules(
          `matches: [{ headers: [${header("version", "two")}] }], ${to("v2")}`,
          `matches: [{ headers: [${header("version", "two")}, ${header("color", "orange")}] }], ${to("v1")}`,
          `matches: [{ headers: [{ type: RegularExpression, name: color, value: "gr.*" }] }], ${to("v3")}`,
        ),
      [
        ["GET /; host: a; version: two", "200 v2"],
        ["GET /; host: a; version: two; color: orange", "200 v1"],
        ["GET /; host: a; version: two; color: blue", "200 v2"],
        ["GET /; host: a; color: orange", "404"],
        ["GET /; host: a; color: green", "200 v3"],
      ],
    );
  });

  test("HTTPRouteQueryParamMatching", () => {
    const parameter = (name: string, value: string) => `{ name: ${name}, value: ${value} }`;
    expectResponses(
      gateway(HTTP) +
        rules(
          `matches: [{ queryParams: [${parameter("animal", "whale")}] }], ${to("v1")}`,
          `matches: [{ queryParams: [${parameter("animal", "dolphin")}] }], ${to("v2")}`,
          `matches: [{ queryParams: [${parameter("animal", "dolphin")}, ${parameter("color", "blue")}] }, { queryParams: [${parameter("ANIMAL", "Whale")}] }], ${to("v3")}`,
        ),
      [
        ["GET /?animal=whale; host: a", "200 v1"],
        ["GET /?animal=dolphin; host: a", "200 v2"],
        ["GET /?animal=dolphin&color=blue; host: a", "200 v3"],
        ["GET /?ANIMAL=Whale; host: a", "200 v3"],
        ["GET /?color=blue; host: a", "404"],
        ["GET /?animal=whaledolphin; host: a", "404"],
      ],
    );
  });

  test("HTTPRouteRuleOrder: of equal rules the first wins, also without a usable backend", () => {
    const [a, b] = ["{ name: a, value: A }", "{ name: b, value: B }"];
    expectResponses(
      gateway(HTTP) +
        rules(
          `matches: [{ headers: [${b}, ${a}] }], ${to("v1")}`,
          `matches: [{ headers: [${a}, ${b}] }], ${to("v2")}`,
          `matches: [{ ${path("/lost", "Exact")} }], ${to("absent")}`,
          `matches: [{ ${path("/lost", "Exact")} }], ${to("v2")}`,
        ),
      [
        ["GET /; host: a; a: A; b: B", "200 v1"],
        ["GET /lost; host: a", "500"],
      ],
    );
  });

  test("a regular expression ranks before the catch-all rule", () => {
    expectResponses(
      gateway(HTTP) +
        rules(to("v1"), `matches: [{ ${path("/[0-9]+", "RegularExpression")} }], ${to("v2")}`),
      [
        ["GET /12; host: a", "200 v2"],
        ["GET /12/a; host: a", "200 v1"],
      ],
    );
  });
});

describe("several HTTPRoutes", () => {
  test("HTTPRouteMatchingAcrossRoutes: their rules are one list", () => {
    const of = (hosts: string, prefix: string, app: string) =>
      `{ ${TO_GATEWAY}, hostnames: [${hosts}], rules: [{ matches: [{ ${path(prefix)} }], ${to(app)} }] }`;
    expectResponses(
      gateway(HTTP) +
        route(of("example.com, example.net", "/", "v1"), "name: part1") +
        route(of("example.com", "/v2", "v2"), "name: part2"),
      [
        ["GET /example; host: example.com", "200 v1"],
        ["GET /v2; host: example.com", "200 v2"],
        ["GET /v2; host: example.net", "200 v1"],
        ["GET /; host: example.org", "404"],
      ],
    );
  });

  test("of equal rules the older wins, then the first by namespace and name", () => {
    const all = `{ parentRefs: [{ name: public, namespace: default }], rules: [{ ${to("v1")} }] }`;
    const yaml = [
      gateway(
        "[{ name: http, port: 80, protocol: HTTP, allowedRoutes: { namespaces: { from: All } } }]",
      ),
      route(all.replace("v1", "v2"), "name: b"),
      route(all, "name: c"),
      route(all.replace("{ name: v1", "{ name: v3, namespace: default"), "name: a, namespace: zoo"),
    ].join("");
    const world = expectResponses(yaml, [["GET /; host: a", "200 v2"]]);
    world.use(
      world.resources.map((one) => {
        const creationTimestamp = one.metadata.name === "c" ? "2026-01-01" : "2026-01-02";
        return { ...one, metadata: { ...one.metadata, creationTimestamp } };
      }),
    );
    expect(world.response("GET /; host: a")).toBe("200 v1");
  });
});

describe("hosts", () => {
  test("HTTPRouteHostnameIntersection: only hosts common to route and listener match", () => {
    const listener = (host: string, i: number) =>
      `{ name: l${i}, port: 80, protocol: HTTP, hostname: "${host}" }`;
    const hosts = ["very.specific.com", "*.wildcard.io", "*.anotherwildcard.io"];
    const of = (names: string, prefix: string, app: string) =>
      `{ ${TO_GATEWAY}, hostnames: [${names}], rules: [{ matches: [{ ${path(prefix)} }], ${to(app)} }] }`;
    const world = expectResponses(
      gateway(`[${hosts.map(listener).join()}]`) +
        route(
          of("non.matching.com, '*.nonmatching.io', very.specific.com", "/s1", "v1"),
          "name: s1",
        ) +
        route(of("wildcard.io, foo.wildcard.io, foo.bar.wildcard.io", "/s2", "v2"), "name: s2") +
        route(of("'*.specific.com'", "/s3", "v3"), "name: s3") +
        route(of("'*.anotherwildcard.io'", "/s4", "v1"), "name: s4") +
        route(of("specific.but.wrong.com, wildcard.io", "/s5", "v2"), "name: s5"),
      [
        ["GET /s1; host: very.specific.com", "200 v1"],
        ["GET /s1; host: very.specific.com:1234", "200 v1"],
        ["GET /s1; host: non.matching.com", "404"],
        ["GET /s1; host: foo.wildcard.io", "404"],
        ["GET /other; host: very.specific.com", "404"],
        ["GET /s2; host: foo.wildcard.io", "200 v2"],
        ["GET /s2; host: foo.bar.wildcard.io", "200 v2"],
        ["GET /s2; host: other.wildcard.io", "404"],
        ["GET /s2; host: wildcard.io", "404"],
        ["GET /s3; host: very.specific.com", "200 v3"],
        ["GET /s3; host: foo.specific.com", "404"],
        ["GET /s4; host: foo.bar.anotherwildcard.io", "200 v1"],
        ["GET /s4; host: anotherwildcard.io", "404"],
        ["GET /s5; host: specific.but.wrong.com", "404"],
      ],
    );
    expect(warningsOf(world)).toEqual([
      `HTTPRoute default/s5: spec.hostnames has no host in common with Gateway default/public: ${hosts.join(", ")}`,
    ]);
  });

  test.each([
    ["abc.example.com", "*.example.com"],
    ["*.example.com", "*.com"],
  ])(
    "HTTPRouteMultipleRoutesAttachmentSameHostnameIntersection: %s precedes the longer path of %s, which gets the rest",
    (narrow, wide) => {
      const of = (hosts: string, match: string, app: string) =>
        `{ ${TO_GATEWAY}, hostnames: [${hosts}], rules: [{ matches: [{ ${match} }], ${to(app)} }] }`;
      expectResponses(
        gateway(`[{ name: http, port: 80, protocol: HTTP, hostname: "${narrow}" }]`) +
          route(of("", path("/path/prefix/longer"), "v3"), "name: a") +
          route(of(`"${wide}"`, path("/path/prefix"), "v1"), "name: b") +
          route(
            of(`"${narrow}"`, `${path("/path")}, headers: [{ name: a, value: A }]`, "v2"),
            "name: c",
          ),
        [
          ["GET /path/prefix/longer; host: abc.example.com; a: A", "200 v2"],
          ["GET /path/prefix/longer; host: abc.example.com", "200 v1"],
        ],
      );
    },
  );

  test("GatewayHTTPListenerIsolation: a request belongs only to the most specific listener", () => {
    const hosts = ["", "*.example.com", "*.foo.example.com", "abc.foo.example.com"];
    const listener = (host: string, i: number) =>
      `{ name: l${i}, port: 80, protocol: HTTP${host && `, hostname: "${host}"`} }`;
    const of = (i: number) =>
      `{ parentRefs: [{ name: public, sectionName: l${i} }], rules: [{ matches: [{ ${path(`/${i}`)} }], ${to("v1")} }] }`;
    const requestHosts = [
      "bar.com",
      "bar.example.com",
      "bar.foo.example.com",
      "abc.foo.example.com",
    ];
    const rows = requestHosts.flatMap((host, i) =>
      hosts.map((_, j) => [`GET /${j}; host: ${host}`, i === j ? "200 v1" : "404"] as const),
    );
    const routes = hosts.map((_, i) => route(of(i), `name: r${i}`)).join("");
    expectResponses(gateway(`[${hosts.map(listener).join()}]`) + routes, rows);
    // The same holds if the routes name hosts of other listeners.
    const named = hosts
      .map((_, i) =>
        route(of(i).replace("{", `{ hostnames: [${requestHosts.join()}],`), `name: r${i}`),
      )
      .join("");
    expectResponses(gateway(`[${hosts.map(listener).join()}]`) + named, rows);
  });
});

test("a BackendTLSPolicy keeps mesh mTLS, also beside ISTIO_MUTUAL, and warns about a plaintext port", () => {
  const policy = `
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: { name: v1 }
spec:
  targetRefs: [{ group: "", kind: Service, name: v1 }]
  validation: { hostname: v1.example.com, wellKnownCACertificates: System }
---
`;
  const mutual = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: v1 }
spec: { host: v1, trafficPolicy: { tls: { mode: ISTIO_MUTUAL } } }
---
`;
  for (const yaml of [policy, policy + mutual]) {
    const world = expectResponses(gateway(HTTP) + rules(to("v1")) + yaml, []);
    const { clusters = [], endpoints = [] } = world.mesh.client.plane.view?.snapshot ?? {};
    const [endpoint = -1] = clusters.find(({ tls }) => tls !== undefined)?.endpoints ?? [];
    expect(endpoints[endpoint]?.mesh?.identity).toBe("spiffe://mesh/ns/default/sa/v1");
    expect(warningsOf(world)).toEqual([
      "BackendTLSPolicy default/v1: spec.targetRefs fails on port 80 of v1.default.mesh, which is declared as plaintext HTTP: declare it as HTTPS",
    ]);
  }
});
