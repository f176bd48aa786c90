// Tests HTTPRoute filters, backends and attachment.
import { describe, expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import {
  expectResponses,
  gateway,
  HTTP,
  namespace,
  path,
  route,
  rules,
  TO_GATEWAY,
  to,
  warningsOf,
} from "#test/support/gateway/gateway-api-yaml.ts";

/** A separate app in another namespace. */
const OTHER = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: other, namespace: elsewhere }
spec:
  hosts: [apps]
  serviceAccount: other
  process: { user: other }
  services: [{ name: other, ports: [{ port: 80, targetPort: 8090, protocol: HTTP }] }]
---
`;
const grant = (from: string, to: string): string => `
apiVersion: gateway.networking.k8s.io/v1beta1
kind: ReferenceGrant
metadata: { name: allow, namespace: elsewhere }
spec:
  from: [{ group: gateway.networking.k8s.io, ${from} }]
  to: [{ group: "", ${to} }]
---
`;
const filter = (type: string, settings: string): string => {
  const field = type === "CORS" ? "cors" : type.replace(/^[A-Z]+(?=[A-Z])|^[A-Z]/, lower);
  return `{ type: ${type}, ${field}: ${settings} }`;
};
const lower = (text: string): string => text.toLowerCase();

/** Returns the app's name, then the request line and fields that it received. */
const seen = (response: string): string[] =>
  (response.split("\r\n\r\n")[1] ?? "").toLowerCase().split(/\r?\n/);

describe("filters", () => {
  const rewrite = (prefix: string, settings: string) =>
    `matches: [{ ${path(prefix)} }], filters: [${filter("URLRewrite", settings)}], ${to("v1")}`;
  const prefix = (text: string) =>
    `{ path: { type: ReplacePrefixMatch, replacePrefixMatch: "${text}" } }`;
  const full = (text: string) => `{ path: { type: ReplaceFullPath, replaceFullPath: "${text}" } }`;

  test("HTTPRouteRewritePath, and the table of replacePrefixMatch", () => {
    const rows: readonly (readonly [string, string, string, string])[] = [
      ["/prefix/one", prefix("/one"), "/prefix/one/two", "/one/two"],
      ["/strip-prefix", prefix("/"), "/strip-prefix/three", "/three"],
      ["/full/one", full("/one"), "/full/one/two", "/one"],
      // A backslash is not a capture reference.
      ["/full", full("/a\\\\1b"), "/full", "/a\\1b"],
      ["/foo", prefix("/xyz"), "/foo/bar?a=/foo", "/xyz/bar?a=/foo"],
      ["/foo", prefix("/xyz/"), "/foo/bar", "/xyz/bar"],
      ["/foo/", prefix("/xyz"), "/foo/bar", "/xyz/bar"],
      ["/foo", prefix("/xyz"), "/foo", "/xyz"],
      ["/foo", prefix("/xyz"), "/foo/", "/xyz/"],
      ["/foo", prefix(""), "/foo/bar", "/bar"],
      ["/foo", prefix(""), "/foo", "/"],
      ["/foo", prefix("/"), "/foo/", "/"],
      ["/", prefix("/xyz"), "/foo", "/xyz/foo"],
    ];
    const routes = rows.map(([matched, settings], i) =>
      route(
        `{ ${TO_GATEWAY}, hostnames: [h${i}], rules: [{ ${rewrite(matched, settings)} }] }`,
        `name: r${i}`,
      ),
    );
    const world = expectResponses(gateway(HTTP) + routes.join(""), []);
    const got = rows.map(
      ([, , request], i) => seen(world.rawResponse(`GET ${request}; host: h${i}`))[1],
    );
    expect(got).toEqual(rows.map(([, , , wanted]) => `get ${wanted} http/1.1`));
  });

  test("HTTPRouteRewriteHost: the app receives the rewritten host", () => {
    const yaml = gateway(HTTP) + rules(rewrite("/", "{ hostname: one.example.org }"));
    const response = expectResponses(yaml, []).rawResponse("GET /; host: a");
    expect(seen(response)).toContain("host: one.example.org");
  });

  test("HTTPRouteRedirectPath, -Port, -Scheme and -HostAndStatus", () => {
    const redirect = (at: string, settings: string) =>
      `matches: [{ ${path(at)} }], filters: [${filter("RequestRedirect", settings)}]`;
    const yaml =
      gateway(
        "[{ name: http, port: 80, protocol: HTTP }, { name: other, port: 8080, protocol: HTTP }]",
      ) +
      rules(
        redirect("/original", `{ path: ${prefix("/new").slice(8, -2)} }`),
        redirect("/full", `{ path: ${full("/replaced").slice(8, -2)}, statusCode: 301 }`),
        redirect("/host", "{ hostname: example.org }"),
        redirect("/https", "{ scheme: https }"),
        redirect("/https8443", "{ scheme: https, port: 8443 }"),
        redirect("/port80", "{ port: 80 }"),
        redirect("/port8081", "{ port: 8081 }"),
      );
    const world = expectResponses(yaml, [
      ["GET /original/lemon?a=b; host: a", "302 http://a/new/lemon?a=b"],
      ["GET /original; host: a", "302 http://a/new"],
      ["GET /full/path; host: a", "301 http://a/replaced"],
      ["GET /host/x; host: a", "302 http://example.org/host/x"],
      ["GET /https; host: a:80", "302 https://a/https"],
      ["GET /https8443; host: a", "302 https://a:8443/https8443"],
      ["GET /port8081; host: a", "302 http://a:8081/port8081"],
    ]);
    expect(world.response("GET /host; host: a", 8080)).toBe("302 http://example.org:8080/host");
    expect(world.response("GET /port80; host: a", 8080)).toBe("302 http://a/port80");
    expect(world.response("GET /https; host: a:8080", 8080)).toBe("302 https://a/https");
  });

  test("HTTPRouteBackendRequestRedirect and -BackendURLRewrite: a rule's only backend may have them", () => {
    const only = (at: string, filter: string, more = "") =>
      `matches: [{ ${path(at)} }], backendRefs: [{ name: v1, port: 80, filters: [${filter}]${more} }]`;
    const redirects = (settings: string) =>
      `{ type: RequestRedirect, requestRedirect: { path: ${settings} } }`;
    const rewrites = (settings: string) =>
      `{ type: URLRewrite, urlRewrite: { path: ${settings} } }`;
    const full = "{ type: ReplaceFullPath, replaceFullPath: /full }";
    const prefix = "{ type: ReplacePrefixMatch, replacePrefixMatch: /new }";
    const world = expectResponses(
      gateway(HTTP) +
        rules(
          only("/a", redirects(full)),
          only("/b", redirects(prefix)),
          only("/c", rewrites(full)),
          only("/d", rewrites(prefix)),
          only("/e", redirects(full), ", weight: 0"),
        ),
      [
        ["GET /a/x; host: a", "302 http://a/full"],
        ["GET /b/x; host: a", "302 http://a/new/x"],
        ["GET /c/x; host: a", "200 v1"],
        ["GET /d/x; host: a", "200 v1"],
        ["GET /e/x; host: a", "500"],
      ],
    );
    expect(world.reached.map(({ text }) => text.split(" ")[1])).toEqual(["/full", "/new/x"]);
    const two = `backendRefs: [{ name: v1, port: 80 }, { name: v2, port: 80, filters: [${redirects(full)}] }]`;
    expect(readResources(rules(two), "the test").problems.map(({ reason }) => reason)).toEqual([
      "is allowed only if the rule has a single backend: write it for the whole rule",
    ]);
  });

  test("HTTPRouteRequestHeaderModifier: set, add and remove ignore case, and the first of equal names wins", () => {
    const edits = `{ set: [{ name: X-Set, value: new }, { name: x-set, value: other }], add: [{ name: X-Add, value: added }], remove: [X-Remove] }`;
    const yaml =
      gateway(HTTP) + rules(`filters: [${filter("RequestHeaderModifier", edits)}], ${to("v1")}`);
    const request = "GET /; host: a; x-set: old; x-add: old; x-remove: old";
    const got = seen(expectResponses(yaml, []).rawResponse(request));
    expect(got.filter((line) => /^x-(set|add|remove)/.test(line)).sort()).toEqual([
      "x-add: added",
      "x-add: old",
      "x-set: new",
    ]);
  });

  test("HTTPRouteRequestHeaderModifierBackendWeights: a backend has headers of its own", () => {
    const ref = (app: string) =>
      `{ name: ${app}, port: 80, filters: [${filter("RequestHeaderModifier", `{ set: [{ name: backend, value: ${app} }] }`)}] }`;
    const world = expectResponses(
      gateway(HTTP) + rules(`backendRefs: [${ref("v1")}, ${ref("v2")}]`),
      [],
    );
    const got = new Set<string>();
    for (let i = 0; i < 20; i++) {
      const [, body = ""] = world.rawResponse("GET /; host: a").split("\r\n\r\n");
      got.add(`${body.slice(0, 2)} ${/backend: (\w+)/.exec(body)?.[1]}`);
    }
    expect([...got].sort()).toEqual(["v1 v1", "v2 v2"]);
  });

  test("HTTPRouteResponseHeaderModifier and HTTPRouteCORS", () => {
    const cors = `{ allowOrigins: ["https://www.foo.com", "https://*.bar.com"], allowMethods: [GET, OPTIONS], allowHeaders: [x-1, x-2], exposeHeaders: [x-3], allowCredentials: true }`;
    const world = expectResponses(
      gateway(HTTP) +
        rules(
          `filters: [${filter("CORS", cors)}, ${filter("ResponseHeaderModifier", "{ set: [{ name: x-set, value: yes-set }] }")}], ${to("v1")}`,
        ),
      [],
    );
    const preflight = (origin: string) =>
      world.rawResponse(
        `OPTIONS /; host: a; origin: ${origin}; access-control-request-method: GET; access-control-request-headers: x-1`,
      );
    for (const origin of ["https://www.foo.com", "https://www.bar.com"]) {
      const response = preflight(origin);
      expect(response).toStartWith("HTTP/1.1 200");
      for (const line of [
        `access-control-allow-origin: ${origin}`,
        "access-control-allow-methods: GET,OPTIONS",
        "access-control-allow-headers: x-1,x-2",
        "access-control-allow-credentials: true",
        "access-control-max-age: 5",
      ])
        expect(response).toContain(`${line}\r\n`);
    }
    expect(preflight("https://foobar.com")).not.toContain("access-control-allow-origin");
    const simple = world.rawResponse("GET /; host: a; origin: https://a.bar.com");
    expect(simple).toContain("access-control-allow-origin: https://a.bar.com\r\n");
    expect(simple).toContain("access-control-expose-headers: x-3\r\n");
    expect(simple).toContain("x-set: yes-set\r\n");
  });
});

describe("backends", () => {
  test("HTTPRouteInvalidNonExistentBackendRef, -BackendRefUnknownKind, and rules without a backend: 500", () => {
    const world = expectResponses(
      gateway(HTTP) +
        rules(
          `matches: [{ ${path("/absent")} }], ${to("absent")}`,
          `matches: [{ ${path("/kind")} }], backendRefs: [{ group: unknown.io, kind: Thing, name: v1, port: 80 }]`,
          `matches: [{ ${path("/port")} }], backendRefs: [{ name: v1, port: 81 }]`,
          `matches: [{ ${path("/none")} }]`,
          to("v1"),
        ),
      [
        ["GET /absent; host: a", "500"],
        ["GET /kind; host: a", "500"],
        ["GET /port; host: a", "500"],
        ["GET /none; host: a", "500"],
        ["GET /; host: a", "200 v1"],
      ],
    );
    expect(warningsOf(world)).toEqual([
      "HTTPRoute default/web: spec.rules[0].backendRefs[0].name means absent.default.mesh, which does not exist",
      'HTTPRoute default/web: spec.rules[1].backendRefs[0].kind is Thing of group "unknown.io": only Service and Hostname can be backends',
      "HTTPRoute default/web: spec.rules[2].backendRefs[0].port is 81, which the service does not have: 80",
    ]);
  });

  test("HTTPRouteWeight, and the share of a backend that does not exist", () => {
    const weighted = (...all: readonly (readonly [string, number])[]) =>
      `backendRefs: [${all.map(([app, weight]) => `{ name: ${app}, port: 80, weight: ${weight} }`).join()}]`;
    const shares = (backends: string): Record<string, number> => {
      const world = expectResponses(gateway(HTTP) + rules(backends), []);
      const counts: Record<string, number> = {};
      for (let i = 0; i < 100; i++) {
        const got = world.response("GET /; host: a");
        counts[got] = (counts[got] ?? 0) + 1;
      }
      return counts;
    };
    const all = shares(weighted(["v1", 70], ["v2", 30], ["v3", 0]));
    expect(Object.keys(all).sort()).toEqual(["200 v1", "200 v2"]);
    expect(all["200 v1"]).toBeWithin(60, 80);
    const some = shares(weighted(["v1", 1], ["absent", 3]));
    expect(some["500"]).toBeWithin(65, 85);
    expect(shares(weighted(["v1", 0]))).toEqual({ "500": 100 });
  });

  test("HTTPRouteReferenceGrant: Services of another namespace must allow it", () => {
    const backends = "backendRefs: [{ name: other, namespace: elsewhere, port: 80 }]";
    const yaml = gateway(HTTP) + OTHER + rules(backends);
    const rows = (response: string) => [["GET /; host: a", response]] as const;
    const from = "kind: HTTPRoute, namespace: default";
    expectResponses(yaml + grant(from, "kind: Service"), rows("200 other"));
    expectResponses(yaml + grant(from, "kind: Service, name: other"), rows("200 other"));
    expectResponses(yaml + grant(from, "kind: Service, name: another"), rows("500"));
    expectResponses(yaml + grant(from, "kind: Secret"), rows("500"));
    expectResponses(
      yaml + grant("kind: Gateway, namespace: default", "kind: Service"),
      rows("500"),
    );
    expectResponses(yaml + grant("kind: HTTPRoute, namespace: b", "kind: Service"), rows("500"));
    expect(warningsOf(expectResponses(yaml, rows("500")))).toEqual([
      "HTTPRoute default/web: spec.rules[0].backendRefs[0].namespace is elsewhere, where no ReferenceGrant lets HTTPRoutes of default name Service other",
    ]);
  });
});

test("HTTPRouteCrossNamespace: a listener selects routes by the labels of their Namespace", () => {
  const responseFor = (selector: string, namespaces: string): string => {
    const allowed = `, allowedRoutes: { namespaces: { from: Selector, selector: { ${selector} } } } }`;
    const spec = `{ parentRefs: [{ name: public, namespace: default }], rules: [{ ${to("other")} }] }`;
    // The route's own labels do not count.
    const own = route(spec, "name: web, namespace: elsewhere, labels: { tier: web }");
    const yaml = OTHER + gateway(HTTP.replace(" }", allowed)) + own + namespaces;
    return expectResponses(yaml, []).response("GET /; host: a");
  };
  const WEB = "matchLabels: { tier: web }";
  expect(responseFor(WEB, namespace("elsewhere", "tier: web"))).toBe("200 other");
  expect(responseFor(WEB, namespace("elsewhere", "tier: db"))).toBe("404");
  expect(responseFor(WEB, namespace("default", "tier: web"))).toBe("404");
  const NAME = "kubernetes.io/metadata.name";
  const renamed = namespace("elsewhere", `${NAME}: shop`);
  expect(responseFor(`matchLabels: { ${NAME}: shop }`, renamed)).toBe("404");
  expect(responseFor(`matchLabels: { ${NAME}: elsewhere }`, renamed)).toBe("200 other");
  const UNLABELLED = "matchExpressions: [{ key: tier, operator: DoesNotExist }]";
  expect(responseFor(UNLABELLED, "")).toBe("200 other");
  expect(responseFor(UNLABELLED, namespace("elsewhere", 'tier: ""'))).toBe("404");
});

describe("within the mesh", () => {
  const caller = (namespace: string) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: of-${namespace}, namespace: ${namespace} }
spec: { hosts: [edge], serviceAccount: caller, process: { user: ${namespace} } }
---
`;
  const CALLERS = caller("default") + caller("consumer");
  const SERVICE = 'group: "", kind: Service, name: v1';
  const within = (yaml: string, rows: readonly (readonly [string, string, string])[]) => {
    const world = expectResponses(CALLERS + yaml, []);
    const got = rows.map(([namespace, request]) =>
      world.responseWithin(`of-${namespace}`, "v1", request),
    );
    expect(got).toEqual(rows.map(([, , wanted]) => wanted));
    return world;
  };

  test("MeshTrafficSplit and MeshFrontendHostname: a Service's HTTPRoutes apply to its callers for any Host", () => {
    const all = `{ parentRefs: [{ ${SERVICE} }], hostnames: [other.example.com], rules: [{ matches: [{ ${path("/v2")} }], ${to("v2")} }, { matches: [{ ${path("/v1")} }] }] }`;
    within(route(all), [
      ["default", "GET /v2/a; host: v1", "200 v2"],
      ["consumer", "GET /v2; host: something.else", "200 v2"],
      ["default", "GET /v1; host: v1", "200 v1"],
      ["default", "GET /; host: v1", "404"],
    ]);
  });

  test("MeshConsumerRoute: a route in another namespace applies only to that namespace's callers", () => {
    const ofConsumer = (more: string) =>
      route(
        `{ parentRefs: [{ ${SERVICE}, namespace: default }], rules: [{ matches: [{ ${path("/a")} }]${more} }] }`,
        "name: own, namespace: consumer",
      );
    const redirect = `, filters: [${filter("RequestRedirect", "{ hostname: b }")}]`;
    within(ofConsumer(redirect), [
      ["consumer", "GET /a; host: v1", "302 http://b/a"],
      ["consumer", "GET /; host: v1", "404"],
      ["default", "GET /a; host: v1", "200 v1"],
    ]);
    const ofProducer = route(`{ parentRefs: [{ ${SERVICE} }], rules: [{ ${to("v2")} }] }`);
    within(ofConsumer(redirect) + ofProducer, [
      ["consumer", "GET /a; host: v1", "302 http://b/a"],
      ["consumer", "GET /; host: v1", "404"],
      ["default", "GET /a; host: v1", "200 v2"],
    ]);
  });

  describe("a backend in another namespace without a ReferenceGrant", () => {
    const PARENT = `{ ${SERVICE}, namespace: default }`;
    const ofConsumer = (backend: string, parents = PARENT) =>
      route(
        `{ parentRefs: [${parents}], rules: [{ backendRefs: [{ name: ${backend}, namespace: default, port: 80 }] }] }`,
        "name: own, namespace: consumer",
      );

    test("is allowed in a consumer route, which no third namespace uses", () => {
      for (const backend of ["v1", "v2"]) {
        const world = within(caller("third") + ofConsumer(backend), [
          ["consumer", "GET /; host: v1", `200 ${backend}`],
          ["default", "GET /; host: v1", "200 v1"],
          ["third", "GET /; host: v1", "200 v1"],
        ]);
        expect(warningsOf(world)).toEqual([]);
      }
    });

    test("is denied where the same route is attached to a Gateway", () => {
      const open = gateway(HTTP.replace(" }", ", allowedRoutes: { namespaces: { from: All } } }"));
      const both = ofConsumer("v2", `${PARENT}, { name: public, namespace: default }`);
      const world = within(open + both, [["consumer", "GET /; host: v1", "200 v2"]]);
      expect(world.response("GET /; host: a")).toBe("500");
    });

    test("is denied in a producer route, which other namespaces would follow with their identities", () => {
      const backend = "backendRefs: [{ name: other, namespace: elsewhere, port: 80 }]";
      within(OTHER + route(`{ parentRefs: [{ ${SERVICE} }], rules: [{ ${backend} }] }`), [
        ["consumer", "GET /; host: v1", "500"],
        ["default", "GET /; host: v1", "500"],
      ]);
    });

    test("is denied if it is not exported to the consumer", () => {
      const hidden = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: hidden }
spec:
  hosts: [hidden.example.com]
  exportTo: ["."]
  ports: [{ number: 80, name: http, protocol: HTTP }]
  resolution: STATIC
  endpoints: [{ address: 10.0.0.2, ports: { http: 8081 } }]
---
`;
      const yaml = hidden + ofConsumer("hidden.example.com");
      within(yaml, [["consumer", "GET /; host: v1", "500"]]);
      within(yaml.replace('["."]', "[consumer]"), [["consumer", "GET /; host: v1", "200 v2"]]);
    });
  });

  test("MeshPorts: a route applies to its port only, and a missing port gives a warning", () => {
    const at = (selector: string) =>
      route(`{ parentRefs: [{ ${SERVICE}, ${selector} }], rules: [{ ${to("v2")} }] }`);
    within(at("port: 80"), [["default", "GET /; host: v1", "200 v2"]]);
    const other = within(at("port: 81"), [["default", "GET /; host: v1", "200 v1"]]);
    expect(warningsOf(other)).toEqual([
      "HTTPRoute default/web: spec.parentRefs[0] names a port that Service default/v1 does not have",
    ]);
  });

  test("a route attached to a ServiceEntry applies to each of its hosts, as for Istio's egress gateways", () => {
    const entry = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: news }
spec:
  hosts: [one.example.com, two.example.com]
  ports: [{ number: 80, name: http, protocol: HTTP }]
  resolution: STATIC
  endpoints: [{ address: 192.0.2.1 }]
---
`;
    const parent = "{ kind: ServiceEntry, group: networking.istio.io, name: news }";
    const attached = route(`{ parentRefs: [${parent}], rules: [{ ${to("v2")} }] }`);
    const world = within(entry + attached, [["default", "GET /; host: v1", "200 v1"]]);
    const responseFor = (host: string) =>
      world.responseWithin("of-default", host, `GET /; host: ${host}`);
    expect(["one.example.com", "two.example.com"].map(responseFor)).toEqual(["200 v2", "200 v2"]);
    expect(warningsOf(world)).toEqual([]);
  });

  test("a VirtualService for the Service overrides its HTTPRoute", () => {
    const rule = `
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: v1 }
spec: { hosts: [v1], http: [{ route: [{ destination: { host: v3 } }] }] }
---
`;
    const yaml = route(`{ parentRefs: [{ ${SERVICE} }], rules: [{ ${to("v2")} }] }`);
    within(yaml + rule, [["default", "GET /; host: v1", "200 v3"]]);
  });
});

test("an unattached route gives a warning with the field's path", () => {
  const cases: readonly (readonly [parent: string, warning: string])[] = [
    [
      "{ name: absent }",
      "spec.parentRefs[0].name means Gateway default/absent of gateway.networking.k8s.io: there is none",
    ],
    [
      "{ name: public, sectionName: https }",
      "spec.parentRefs[0].sectionName is https, and the listeners of Gateway default/public are http",
    ],
    [
      "{ name: public, port: 81 }",
      "spec.parentRefs[0].port is 81, but Gateway default/public has no matching listener on that port",
    ],
    [
      "{ name: public, kind: Service }",
      'spec.parentRefs[0].kind is Service of group "gateway.networking.k8s.io", which cannot be a route\'s parent: name a Gateway, a ListenerSet or a ServiceEntry, or a Service with `group: ""`',
    ],
    [
      "{ name: absent, kind: ServiceEntry, group: networking.istio.io }",
      "spec.parentRefs[0].name means ServiceEntry default/absent: there is none",
    ],
    [
      '{ name: absent, kind: Service, group: "" }',
      "spec.parentRefs[0].name means Service default/absent: there is none",
    ],
  ];
  for (const [parent, warning] of cases) {
    const yaml = gateway(HTTP) + route(`{ parentRefs: [${parent}], rules: [{ ${to("v1")} }] }`);
    const world = expectResponses(yaml, [["GET /; host: a", "404"]]);
    expect(warningsOf(world)).toEqual([`HTTPRoute default/web: ${warning}`]);
  }
  expectResponses(gateway(HTTP) + route(`{ ${TO_GATEWAY}, rules: [{ ${to("v1")} }] }`), [
    ["GET /; host: a", "200 v1"],
  ]);
});
