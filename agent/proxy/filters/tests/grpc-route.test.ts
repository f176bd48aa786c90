// Tests GRPCRoutes at a gateway and within the mesh. Tests named after Gateway API conformance
// tests use their cases.
import { describe, expect, test } from "bun:test";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import {
  gateway,
  HTTP,
  route,
  rules,
  to,
  warningsOf,
} from "#test/support/gateway/gateway-api-yaml.ts";
import { GatewayMesh, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { Http2End } from "#test/support/http/http2-end.ts";

const ECHO = "gateway_api_conformance.grpc_echo.grpcecho.GrpcEcho";
const calls = (spec: string, metadata = "name: calls"): string =>
  route(spec, metadata).replace("HTTPRoute", "GRPCRoute");
const callRules = (...all: readonly string[]): string =>
  calls(`{ parentRefs: [{ name: public }], rules: [${all.map((one) => `{ ${one} }`).join()}] }`);
const method = (fields: string): string => `matches: [{ method: { ${fields} } }]`;

/**
 * Returns the app that served a call, or the gRPC status: `12` is UNIMPLEMENTED and `14` is
 * UNAVAILABLE.
 */
function called(world: GatewayMesh, path: string, fields = "host: a"): string {
  const type = "content-type: application/grpc; te: trailers; content-length: 0";
  const text = world.rawResponse(`POST /${path}; ${type}; ${fields}`);
  const [head = "", body = ""] = text.split("\r\n\r\n");
  return /\r\ngrpc-status: (\d+)/i.exec(head)?.[1] ?? body.split("\n")[0] ?? "";
}
function expectCalls(
  yaml: string,
  rows: readonly (readonly [path: string, wanted: string, fields?: string])[],
): GatewayMesh {
  const world = new GatewayMesh(yaml, ["v1", "v2", "v3"]);
  const got = rows.map(([path, , fields]) => called(world, path, fields));
  expect(got).toEqual(rows.map(([, wanted]) => wanted));
  return world;
}

describe("a GRPCRoute matches calls", () => {
  test("GRPCExactMethodMatching, and by service or method alone", () => {
    expectCalls(
      gateway(HTTP) +
        callRules(
          `${method(`service: ${ECHO}, method: Echo`)}, ${to("v1")}`,
          `${method(`service: ${ECHO}, method: EchoTwo`)}, ${to("v2")}`,
          `${method("service: shop.Cart")}, ${to("v2")}`,
          `${method("service: shop.Cart, method: Empty")}, ${to("v3")}`,
          `${method("method: Check")}, ${to("v3")}`,
        ),
      [
        [`${ECHO}/Echo`, "v1"],
        [`${ECHO}/EchoTwo`, "v2"],
        [`${ECHO}/EchoThree`, "12"],
        ["shop.Cart/Add", "v2"],
        ["shop.Cart/Empty", "v3"],
        ["shop.Carts/Add", "12"],
        ["any.Service/Check", "v3"],
        ["any.Service/Checks", "12"],
      ],
    );
  });

  test("by regular expressions that match the whole service or method", () => {
    expectCalls(
      gateway(HTTP) +
        callRules(
          `${method("type: RegularExpression, service: 'shop[.].*', method: 'Get|List'")}, ${to("v1")}`,
          `${method("type: RegularExpression, service: 'a|b'")}, ${to("v2")}`,
        ),
      [
        ["shop.Cart/Get", "v1"],
        ["shop.Cart/List", "v1"],
        ["shop.Cart/GetAll", "12"],
        ["a/Any", "v2"],
        ["ab/Any", "12"],
      ],
    );
  });

  test("GRPCRouteHeaderMatching", () => {
    const header = (...all: readonly string[]) =>
      `{ headers: [${all.map((one) => `{ name: ${one.split("=")[0]}, value: ${one.split("=")[1]} }`).join()}] }`;
    expectCalls(
      gateway(HTTP) +
        callRules(
          `matches: [${header("version=one")}], ${to("v1")}`,
          `matches: [${header("version=two")}], ${to("v2")}`,
          `matches: [${header("version=two", "color=orange")}], ${to("v1")}`,
          `matches: [${header("color=blue")}, ${header("color=green")}], ${to("v1")}`,
          `matches: [${header("color=red")}, ${header("color=yellow")}], ${to("v2")}`,
        ),
      [
        [`${ECHO}/Echo`, "v1", "host: a; version: one"],
        [`${ECHO}/Echo`, "v2", "host: a; version: two"],
        [`${ECHO}/Echo`, "v1", "host: a; version: two; color: orange"],
        [`${ECHO}/Echo`, "v2", "host: a; version: two; color: blue"],
        [`${ECHO}/Echo`, "12", "host: a; color: orange"],
        [`${ECHO}/Echo`, "12", "host: a; some-other-header: one"],
        [`${ECHO}/Echo`, "v1", "host: a; color: blue"],
        [`${ECHO}/Echo`, "v1", "host: a; color: green"],
        [`${ECHO}/Echo`, "v2", "host: a; color: red"],
        [`${ECHO}/Echo`, "v2", "host: a; color: yellow"],
        [`${ECHO}/Echo`, "12", "host: a; color: purple"],
      ],
    );
  });

  test("GRPCRouteListenerHostnameMatching", () => {
    const hosts = ["bar.com", "foo.bar.com", "*.bar.com", "*.foo.com"];
    const listeners = hosts.map(
      (host, i) => `{ name: l${i + 1}, port: 80, protocol: HTTP, hostname: "${host}" }`,
    );
    const at = (app: string, ...names: readonly string[]) =>
      calls(
        `{ parentRefs: [${names.map((name) => `{ name: public, sectionName: ${name} }`).join()}], rules: [{ ${to(app)} }] }`,
        `name: ${app}`,
      );
    expectCalls(
      gateway(`[${listeners.join()}]`) + at("v1", "l1") + at("v2", "l2") + at("v3", "l3", "l4"),
      [
        [`${ECHO}/Echo`, "v1", "host: bar.com"],
        [`${ECHO}/Echo`, "v2", "host: foo.bar.com"],
        [`${ECHO}/Echo`, "v3", "host: baz.bar.com"],
        [`${ECHO}/Echo`, "v3", "host: boo.bar.com"],
        [`${ECHO}/Echo`, "v3", "host: multiple.prefixes.bar.com"],
        [`${ECHO}/Echo`, "v3", "host: multiple.prefixes.foo.com"],
        [`${ECHO}/Echo`, "12", "host: foo.com"],
        [`${ECHO}/Echo`, "12", "host: no.matching.host"],
      ],
    );
  });

  test("GRPCRouteMultipleRoutesAttachmentSameHostnameIntersection: the more specific host wins over the older route", () => {
    const named = (app: string, host: string) =>
      calls(
        `{ parentRefs: [{ name: public }], hostnames: ["${host}"], rules: [{ ${to(app)} }] }`,
        `name: ${app}`,
      );
    const at = (host: string) => gateway(HTTP.replace(" }", `, hostname: "${host}" }`));
    const request = [[`${ECHO}/Echo`, "v2", "host: abc.example.com"]] as const;
    expectCalls(
      at("abc.example.com") + named("v1", "*.example.com") + named("v2", "abc.example.com"),
      request,
    );
    expectCalls(at("*.example.com") + named("v1", "*.com") + named("v2", "*.example.com"), request);
  });
});

describe("calls and their backends", () => {
  test("GRPCRouteAllBackendsWeightZero and a missing backend give UNAVAILABLE", () => {
    const weighted = (weight: number, app = "v1") =>
      `backendRefs: [{ name: ${app}, port: 80, weight: ${weight} }]`;
    for (const [backends, wanted] of [
      [weighted(0), "14"],
      [weighted(1), "v1"],
      [weighted(1, "absent"), "14"],
    ] as const)
      expectCalls(gateway(HTTP) + callRules(backends), [[`${ECHO}/Echo`, wanted]]);
  });

  test("GRPCRouteWeight, with a share that has no backend", () => {
    const backends = `backendRefs: [{ name: v1, port: 80, weight: 3 }, { name: absent, port: 80 }]`;
    const world = expectCalls(gateway(HTTP) + callRules(backends), []);
    const counts: Record<string, number> = {};
    for (let i = 0; i < 200; i++) {
      const got = called(world, `${ECHO}/Echo`);
      counts[got] = (counts[got] ?? 0) + 1;
    }
    expect(Object.keys(counts).sort()).toEqual(["14", "v1"]);
    expect(counts["14"]).toBeWithin(30, 75);
  });

  test("GRPCRouteRequestHeaderModifier: for the rule and for one backend", () => {
    const modifier = (edit: string) =>
      `filters: [{ type: RequestHeaderModifier, requestHeaderModifier: { ${edit} } }]`;
    const yaml = callRules(
      `${modifier("set: [{ name: x-set, value: new }], remove: [x-gone]")}, backendRefs: [{ name: v1, port: 80, ${modifier("add: [{ name: x-backend, value: one }]")} }]`,
    );
    const world = expectCalls(gateway(HTTP) + yaml, []);
    const seen = world.rawResponse(
      `POST /${ECHO}/Echo; host: a; content-type: application/grpc; content-length: 0; x-set: old; x-gone: 1`,
    );
    expect(seen).toContain("x-set: new\r\n");
    expect(seen).toContain("x-backend: one\r\n");
    expect(seen).not.toContain("x-gone");
  });

  test("a ReferenceGrant for HTTPRoutes does not cover GRPCRoutes", () => {
    const grant = (kind: string) => `
apiVersion: gateway.networking.k8s.io/v1beta1
kind: ReferenceGrant
metadata: { name: allow }
spec:
  from: [{ group: gateway.networking.k8s.io, kind: ${kind}, namespace: elsewhere }]
  to: [{ group: "", kind: Service }]
---
`;
    const yaml =
      gateway(HTTP.replace(" }", ", allowedRoutes: { namespaces: { from: All } } }")) +
      calls(
        "{ parentRefs: [{ name: public, namespace: default }], rules: [{ backendRefs: [{ name: v1, namespace: default, port: 80 }] }] }",
        "name: calls, namespace: elsewhere",
      );
    expectCalls(yaml + grant("GRPCRoute"), [[`${ECHO}/Echo`, "v1"]]);
    expect(warningsOf(expectCalls(yaml + grant("HTTPRoute"), [[`${ECHO}/Echo`, "14"]]))).toEqual([
      "GRPCRoute elsewhere/calls: spec.rules[0].backendRefs[0].namespace is default, where no ReferenceGrant lets GRPCRoutes of elsewhere name Service v1",
    ]);
  });
});

describe("GRPCRoutes beside HTTPRoutes of the same host", () => {
  test("gRPC calls try the GRPCRoutes first, and other requests skip them", () => {
    const yaml =
      gateway(HTTP) + rules(to("v1")) + callRules(`${method("service: shop.Cart")}, ${to("v2")}`);
    const world = expectCalls(yaml, [
      ["shop.Cart/Add", "v2"],
      ["other.Service/Add", "v1"],
    ]);
    expect(world.response("GET /shop.Cart/Add; host: a")).toBe("200 v1");
    const all = expectCalls(gateway(HTTP) + rules(to("v1")) + callRules(to("v2")), [
      ["other.Service/Add", "v2"],
    ]);
    expect(all.response("GET /; host: a")).toBe("200 v1");
  });

  test("GRPCRoutes alone also match other requests, because Connect uses the same paths", () => {
    const world = expectCalls(gateway(HTTP) + callRules(to("v2")), []);
    const request =
      "POST /shop.Cart/Add; host: a; content-type: application/json; content-length: 0";
    expect(world.response(request)).toBe("200 v2");
  });
});

test("a listener with allowed kinds accepts GRPCRoutes only if it lists them", () => {
  const of = (kinds: string) =>
    gateway(HTTP.replace(" }", `, allowedRoutes: { kinds: [${kinds}] } }`)) + callRules(to("v1"));
  expectCalls(of("{ kind: GRPCRoute }"), [["a.B/C", "v1"]]);
  expect(warningsOf(expectCalls(of("{ kind: HTTPRoute }"), [["a.B/C", "12"]]))).toEqual([
    "GRPCRoute default/calls: spec.parentRefs[0] names Gateway default/public, whose listener does not accept the kind GRPCRoute",
  ]);
});

test("GRPCRoutes attached to a Service apply to its callers", () => {
  const caller = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: caller }
spec: { hosts: [edge], serviceAccount: caller, process: { user: caller } }
---
`;
  const yaml = calls(
    `{ parentRefs: [{ group: "", kind: Service, name: v1 }], rules: [{ ${method("service: a.B")}, ${to("v2")} }] }`,
  );
  const world = new GatewayMesh(caller + yaml, ["v1", "v2"]);
  expect(world.responseWithin("caller", "v1", "GET /a.B/C; host: v1")).toBe("200 v2");
  expect(world.responseWithin("caller", "v1", "GET /a.C/C; host: v1")).toBe("404");
});

describe("a GRPCRoute means HTTP/2 to its backend", () => {
  const app = (name: string, port: number, protocol = "") => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name} }
spec:
  hosts: [apps]
  serviceAccount: ${name}
  process: { user: ${name} }
  services: [{ name: ${name}, ports: [{ port: 80, targetPort: ${port}${protocol && `, protocol: ${protocol}`} }] }]
---
`;
  const CALLER = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: caller }
spec: { hosts: [edge], serviceAccount: caller, process: { user: caller } }
---
`;
  const STRICT = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: strict }
spec: { mtls: { mode: STRICT } }
---
`;
  const seen = ({ reached }: GatewayMesh): string[] =>
    reached.splice(0).map(({ app: name, isHttp2 }) => `${name} ${isHttp2 ? "HTTP/2" : "HTTP/1.1"}`);

  test.each(["", "HTTP", "GRPC", "TCP"])(
    "behind an agent, on a port with the protocol '%s'",
    (protocol) => {
      const yaml = app("cart", 9_000, protocol) + STRICT + gateway(HTTP) + callRules(to("cart"));
      const world = new GatewayMesh(yaml + rules(to("cart")), []);
      expect(called(world, "a.B/C")).toBe("cart");
      expect(seen(world)).toEqual(["cart HTTP/2"]);
      // The HTTPRoute to the same port is unaffected.
      expect(world.response("GET /; host: a")).toBe("200 cart");
      expect(seen(world)).toEqual([protocol === "GRPC" ? "cart HTTP/2" : "cart HTTP/1.1"]);
    },
  );

  test("without an agent", () => {
    const entry = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: cart }
spec:
  hosts: [cart.example.com]
  resolution: STATIC
  ports: [{ number: 80, name: main }]
  endpoints: [{ address: 10.0.0.2, ports: { main: 9000 } }]
---
`;
    const backend =
      "{ group: networking.istio.io, kind: Hostname, name: cart.example.com, port: 80 }";
    const world = new GatewayMesh(
      entry + gateway(HTTP) + callRules(`backendRefs: [${backend}]`),
      [],
    );
    world.listen("cart", 9_000);
    expect([called(world, "a.B/C"), ...seen(world)]).toEqual(["cart", "cart HTTP/2"]);
  });

  test("and the destination still authorizes each request", () => {
    const policy = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: only-add }
spec: { rules: [{ to: [{ operation: { paths: [/a.B/Add] } }] }] }
---
`;
    const yaml = app("cart", 9_000) + policy + gateway(HTTP) + callRules(to("cart"));
    const world = new GatewayMesh(yaml, []);
    expect([called(world, "a.B/Add"), called(world, "a.B/Empty")]).toEqual(["cart", "7"]);
  });

  test("and no byte of a request reaches an app that does not confirm HTTP/2", () => {
    const world = new GatewayMesh(gateway(HTTP) + callRules(to("old")), []);
    world.use([...world.resources, ...readAll(app("old", 9_000, "HTTP"))]);
    const connections: TextEnd[] = [];
    world.mesh.server.network.listen(
      9_000,
      (stream) => void connections.push(new TextEnd().attach(stream)),
    );
    const client = world.dial(80);
    client?.send("POST /a.B/C HTTP/1.1\r\nhost: a\r\ncontent-length: 8\r\n\r\nsmuggled");
    world.mesh.clock.pass(60_000);
    expect(client?.text).toStartWith("HTTP/1.1 503");
    expect(connections[0]?.text).toStartWith("PRI ");
    expect(connections.map(({ text }) => text).join()).not.toContain("smuggled");
  });

  test("and to the new version of a Rollout, whatever the listener's port is", () => {
    const rollout = `
apiVersion: ironmesh.dev/v1
kind: Rollout
metadata: { name: cart }
spec: { from: { host: cart }, to: { host: next } }
---
`;
    const apps = app("cart", 9_000, "GRPC") + app("next", 9_001);
    const yaml = apps + gateway(HTTP.replace("80", "8000")) + callRules(to("cart")) + rollout;
    const world = new GatewayMesh(yaml, []);
    const done = (one: ResourceDocument) =>
      ({ ...one, status: { weight: 100 } }) as ResourceDocument;
    world.use(world.resources.map((one) => (one.kind === "Rollout" ? done(one) : one)));
    expect(world.response("GET /a.B/C; host: a", 8_000)).toBe("200 next");
    expect(seen(world)).toEqual(["next HTTP/2"]);
  });

  test("and routes the HTTP/2 clients of a Service whose port has no protocol", () => {
    const parent = 'parentRefs: [{ group: "", kind: Service, name: cart }]';
    const yaml = calls(`{ ${parent}, rules: [{ ${method("method: New")}, ${to("next")} }, {}] }`);
    const world = new GatewayMesh(CALLER + app("cart", 9_000) + app("next", 9_001) + yaml, []);
    const client = new Http2End("client").attach(
      world.dialWithin("caller", "cart", 80).stream as Stream,
    );
    ["New", "Old"].forEach((name, i) => {
      client.headers(1 + 2 * i, [
        [":method", "POST"],
        [":scheme", "http"],
        [":path", `/a.B/${name}`],
        [":authority", "cart"],
      ]);
      world.mesh.clock.pass(200);
    });
    expect(seen(world)).toEqual(["next HTTP/2", "cart HTTP/2"]);
  });
});
