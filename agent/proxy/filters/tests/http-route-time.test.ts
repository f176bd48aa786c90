// Tests HTTPRoute timeouts, mirrors, redirects with ports, CORS and retries. Test names and cases
// come from the Gateway API conformance tests.
import { expect, test } from "bun:test";
import {
  expectResponses,
  gateway,
  HTTP,
  path,
  type Rows,
  rules,
  to,
} from "#test/support/gateway/gateway-api-yaml.ts";
import { readAll } from "#test/support/gateway/gateway-mesh.ts";

test("HTTPRouteTimeoutRequest and HTTPRouteTimeoutBackendRequest; 0s disables the timeout", () => {
  const limited = (at: string, timeouts: string) =>
    `matches: [{ ${path(at)} }], ${to("v1")}, timeouts: { ${timeouts} }`;
  const world = expectResponses(
    gateway(HTTP) +
      rules(
        limited("/request", "request: 500ms"),
        limited("/disabled", "request: 0s"),
        limited("/backend", "backendRequest: 500ms"),
        limited("/backend-disabled", "backendRequest: 0s"),
      ),
    [],
  );
  const rows: Rows = [
    ["GET /request", "200 v1"],
    ["GET /request?delay=1000", "504"],
    ["GET /disabled?delay=1000", "200 v1"],
    ["GET /backend", "200 v1"],
    ["GET /backend?delay=1000", "504"],
    ["GET /backend-disabled?delay=1000", "200 v1"],
  ];
  // Waits long enough for all attempts of a request with a per-attempt timeout.
  const got = rows.map(([request]) => [
    request,
    world.response(`${request}; host: a`, 80, undefined, 5_000),
  ]);
  expect(got).toEqual(rows.map((row) => [...row]));
});

test("HTTPRouteRequestMirror, -RequestMultipleMirrors and -RequestPercentageMirror: mirrors get the same header changes", () => {
  const mirror = (app: string, more = "") =>
    `{ type: RequestMirror, requestMirror: { backendRef: { name: ${app}, port: 80 }${more} } }`;
  const set =
    "{ type: RequestHeaderModifier, requestHeaderModifier: { set: [{ name: x-set, value: new }] } }";
  const mirrored = (at: string, ...filters: readonly string[]) =>
    `matches: [{ ${path(at)} }], filters: [${filters.join()}], ${to("v1")}`;
  const world = expectResponses(
    gateway(HTTP) +
      rules(
        mirrored("/one", mirror("v2"), set),
        mirrored("/two", mirror("v2"), mirror("v3")),
        mirrored("/none", mirror("v2", ", percent: 0")),
        mirrored("/some", mirror("v2", ", percent: 20")),
        mirrored("/half", mirror("v2", ", fraction: { numerator: 1, denominator: 2 }")),
        mirrored("/absent", mirror("absent")),
      ),
    [],
  );
  const reached = (request: string): string[] => {
    world.reached.length = 0;
    expect(world.response(`${request}; host: a`)).toBe("200 v1");
    return world.reached.map(({ app }) => app).sort();
  };
  expect(reached("GET /one")).toEqual(["v1", "v2"]);
  expect(world.reached.map(({ text }) => text.includes("x-set: new"))).toEqual([true, true]);
  expect(reached("GET /two")).toEqual(["v1", "v2", "v3"]);
  expect(reached("GET /none")).toEqual(["v1"]);
  expect(reached("GET /absent")).toEqual(["v1"]);
  const share = (request: string): number => {
    let copies = 0;
    for (let i = 0; i < 200; i++) copies += reached(request).length - 1;
    return copies;
  };
  expect(share("GET /some")).toBeWithin(20, 62);
  expect(share("GET /half")).toBeWithin(75, 126);
});

test("HTTPRouteRedirectPortAndScheme", () => {
  const SECURE = "protocol: HTTPS, tls: { certificateRefs: [{ name: shop }] }";
  const redirect = (scheme: string, port: string) => {
    const fields = [
      "hostname: example.org",
      scheme === "nil" ? "" : `scheme: ${scheme}`,
      port === "nil" ? "" : `port: ${port}`,
    ];
    const settings = fields.filter(Boolean).join();
    return `matches: [{ ${path(`/scheme-${scheme}-and-port-${port}`)} }], filters: [{ type: RequestRedirect, requestRedirect: { ${settings} } }]`;
  };
  const world = expectResponses(
    gateway(
      `[{ name: one, port: 80, protocol: HTTP }, { name: two, port: 8080, protocol: HTTP }, { name: three, port: 443, ${SECURE} }]`,
    ) +
      rules(
        ...["nil", "http", "https"].flatMap((scheme) =>
          ["nil", "80", "8080", "443", "8443"].map((port) => redirect(scheme, port)),
        ),
      ),
    [],
  );
  const rows: readonly (readonly [port: number, scheme: string, port: string, to: string])[] = [
    [80, "nil", "nil", "http://example.org"],
    [80, "nil", "80", "http://example.org"],
    [80, "nil", "8080", "http://example.org:8080"],
    [80, "https", "nil", "https://example.org"],
    [80, "https", "443", "https://example.org"],
    [80, "https", "8443", "https://example.org:8443"],
    [8080, "nil", "nil", "http://example.org:8080"],
    [8080, "nil", "80", "http://example.org"],
    [8080, "https", "nil", "https://example.org"],
    [443, "nil", "nil", "https://example.org"],
    [443, "nil", "443", "https://example.org"],
    [443, "nil", "8443", "https://example.org:8443"],
    [443, "http", "nil", "http://example.org"],
    [443, "http", "80", "http://example.org"],
    [443, "http", "8080", "http://example.org:8080"],
  ];
  const got = rows.map(([at, scheme, port]) => {
    const target = `/scheme-${scheme}-and-port-${port}`;
    const serverName = at === 443 ? "example.org" : undefined;
    return world.response(`GET ${target}; host: example.org`, at, serverName).replace(target, "");
  });
  expect(got).toEqual(rows.map(([, , , wanted]) => `302 ${wanted}`));
});

test("HTTPRouteCORS with wildcards echoes the requested method and headers", () => {
  const preflightWith = (cors: string) => {
    const filter = `filters: [{ type: CORS, cors: { ${cors} } }]`;
    const text = expectResponses(gateway(HTTP) + rules(`${filter}, ${to("v1")}`), []).rawResponse(
      "OPTIONS /; host: a; origin: https://www.foo.com; access-control-request-method: POST; access-control-request-headers: x-1",
    );
    const allowHeaders = [...text.matchAll(/\r\naccess-control-allow-(\w+): (.*)/gi)];
    return Object.fromEntries(allowHeaders.map(([, name, value]) => [name, value]));
  };
  const ALL = 'allowOrigins: ["*"], allowMethods: ["*"], allowHeaders: ["*"]';
  // Explicit names work with and without credentials. Browsers that send credentials take `*` literally.
  expect(preflightWith(`${ALL}, allowCredentials: true`)).toEqual({
    origin: "https://www.foo.com",
    methods: "POST",
    headers: "x-1",
    credentials: "true",
  });
  expect(preflightWith(ALL)).not.toContainKey("credentials");
  expect(preflightWith(ALL)).toMatchObject({ methods: "POST" });
});

test("HTTPRouteRetry: only the listed statuses are retried, up to the given attempts", () => {
  const retried = (at: string, retry: string) =>
    `matches: [{ ${path(at)} }], ${to("v1")}, retry: { ${retry} }`;
  const world = expectResponses(
    gateway(HTTP) +
      rules(
        retried("/3", "codes: [500], attempts: 3"),
        retried("/2", "codes: [500, 502, 503, 504], attempts: 2"),
        retried("/0", "codes: [500, 502, 503, 504], attempts: 0"),
        retried("/slow", "codes: [500], attempts: 1, backoff: 100s"),
        to("v1"),
      ),
    [],
  );
  const tries = (request: string, waitMs = 2_000): number => {
    world.reached.length = 0;
    world.response(`GET ${request}; host: a`, 80, undefined, waitMs);
    return world.reached.length;
  };
  expect(tries("/3?status=500")).toBe(4);
  expect(tries("/3?status=503")).toBe(1);
  expect(tries("/2?status=503")).toBe(3);
  expect(tries("/0?status=500")).toBe(1);
  expect(tries("/other?status=500")).toBe(1);
  expect(tries("/slow?status=500")).toBe(1);
});

test("a retry stanza also retries an expired backendRequest, but never a reset", () => {
  const at = (prefix: string, more: string) => `matches: [{ ${path(prefix)} }], ${to("v1")}${more}`;
  const SHORT = ", timeouts: { backendRequest: 100ms }";
  const world = expectResponses(
    gateway(HTTP) +
      rules(
        at("/retried", `${SHORT}, retry: { attempts: 2 }`),
        at("/limited", ", timeouts: { request: 150ms, backendRequest: 100ms }, retry: {}"),
        at("/plain", SHORT),
        at("/listed", ", retry: { codes: [503] }"),
      ),
    [],
  );
  const outcome = (target: string): string => {
    world.reached.length = 0;
    const status = world.response(`POST ${target}; host: a`, 80, undefined, 5_000);
    return `${status} after ${world.reached.length}`;
  };
  expect(outcome("/retried?delay=1000")).toBe("504 after 3");
  expect(outcome("/limited?delay=1000")).toBe("504 after 2");
  expect(outcome("/plain?delay=1000")).toBe("504 after 1");
  expect(outcome("/plain?reset")).toBe("503 after 1");
  expect(outcome("/retried?reset")).toBe("503 after 1");
  expect(outcome("/listed?reset")).toBe("503 after 1");
  // The app's own 503 is no reset, also directly after one. `attempts` defaults to 1.
  expect(outcome("/listed?status=503")).toBe("503 after 2");
  expect(outcome("/retried?status=503")).toBe("503 after 1");
});

test("a retry stanza reaches the only endpoint's app if that starts listening during the backoff", () => {
  const late = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: late }
spec:
  hosts: [apps]
  serviceAccount: late
  process: { user: late }
  services: [{ name: late, ports: [{ port: 80, targetPort: 9000, protocol: HTTP }] }]
---
`;
  const world = expectResponses(gateway(HTTP) + rules(`${to("late")}, retry: { backoff: 1s }`), []);
  world.use([...world.resources, ...readAll(late)]);
  world.mesh.clock.after(500, () => world.listen("late", 9_000));
  expect(world.response("GET /; host: a", 80, undefined, 5_000)).toBe("200 late");
});

test("no retry starts before `backoff` has passed", () => {
  const retry = "retry: { codes: [500], attempts: 1, backoff: 1s }";
  const world = expectResponses(gateway(HTTP) + rules(`${to("v1")}, ${retry}`), []);
  for (let i = 0; i < 10; i++) {
    world.reached.length = 0;
    world.response("GET /?status=500; host: a", 80, undefined, 999);
    expect(world.reached).toHaveLength(1);
    world.mesh.clock.pass(1_100);
    expect(world.reached).toHaveLength(2);
  }
});

test("backendRequest also ends a response whose body stalls, without a retry", () => {
  const limits = "timeouts: { backendRequest: 500ms }, retry: {}";
  const world = expectResponses(gateway(HTTP) + rules(`${to("v1")}, ${limits}`), []);
  const [stalled, complete] = ["/?stall", "/"].map((target) => {
    const client = world.dial(80);
    client?.send(`GET ${target} HTTP/1.1\r\nhost: a\r\n\r\n`);
    return client;
  });
  world.mesh.clock.pass(400);
  expect([stalled?.text.slice(0, 12), stalled?.closed]).toEqual(["HTTP/1.1 200", undefined]);
  world.mesh.clock.pass(1_000);
  expect(stalled?.closed).toBeDefined();
  expect(complete?.closed).toBeUndefined();
  expect(world.reached).toHaveLength(2);
});
