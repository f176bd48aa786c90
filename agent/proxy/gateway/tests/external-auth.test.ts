// Tests an HTTPRoute's ExternalAuth filter. The app v2 is the HTTP authorizer: it allows a request
// unless the query names another status.
import { describe, expect, test } from "bun:test";
import { checkResource } from "#agent/api/parse-resource.ts";
import { failClosedForm } from "#agent/policy/fail-closed/closed-form.ts";
import { Capabilities } from "#agent/policy/fail-closed/document-reader.ts";
import { ANNOUNCED, OWN_FIELD_SET } from "#agent/policy/fail-closed/enforced-fields.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import {
  expectResponses,
  gateway,
  HTTP,
  path,
  policy,
  route,
  rules,
  TO_GATEWAY,
  to,
  warningsOf,
} from "#test/support/gateway/gateway-api-yaml.ts";
import { type GatewayMesh, readAll } from "#test/support/gateway/gateway-mesh.ts";

const auth = (more = "", backend = "name: v2, port: 80", protocol = "HTTP"): string =>
  `{ type: ExternalAuth, externalAuth: { protocol: ${protocol}, backendRef: { ${backend} }${more} } }`;
const guarded = (...filters: readonly string[]): string =>
  `matches: [{ ${path("/admin")} }], filters: [${filters.join()}], ${to("v1")}`;
const meshWith = (yaml: string): GatewayMesh => expectResponses(gateway(HTTP) + yaml, []);

/** The summary of the response, and the apps that the request has reached. */
function outcome(world: GatewayMesh, request: string, waitMs?: number): string {
  world.reached.length = 0;
  const [status] = world.response(`${request}; host: a`, 80, undefined, waitMs).split(" ");
  return [status, ...world.reached.map(({ app }) => app)].join(" ");
}

/** Adds the service `gate`, whose app gives this response to every check. */
function withGate(yaml: string, response: string, namespace = "default"): GatewayMesh {
  const world = meshWith("");
  const gate = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: gate, namespace: ${namespace} }
spec:
  hosts: [apps]
  serviceAccount: gate
  process: { user: gate }
  services: [{ name: gate, ports: [{ port: 80, targetPort: 9000, protocol: HTTP }] }]
---
`;
  world.use([...world.resources, ...readAll(gate + yaml)]);
  world.mesh.server.network.listen(9_000, (stream) => {
    const end = new TextEnd().attach(stream);
    end.onText = () => end.send(`${response}content-length: 0\r\n\r\n`);
  });
  return world;
}

describe("the authorizer decides", () => {
  test("only the requests of its rule, and a failure or a timeout denies them", () => {
    const world = meshWith(rules(guarded(auth()), to("v3")));
    expect(outcome(world, "GET /admin")).toBe("200 v2 v1");
    expect(outcome(world, "GET /other")).toBe("200 v3");
    expect(outcome(world, "GET /admin?status=401")).toBe("401 v2");
    expect(outcome(world, "GET /admin?status=202")).toBe("202 v2");
    expect(outcome(world, "GET /admin?status=500")).toBe("403 v2");
    expect(outcome(world, "GET /admin?delay=20000", 11_000)).toBe("403 v2");
  });

  test.each(["//admin", "/%61dmin", "/admin%2Fusers", "/admin%3Bv=1", "/x/../admin"])(
    "the spelling %s too, although a wider rule matches it",
    (target) => {
      const world = meshWith(rules(guarded(auth()), to("v1")));
      expect(outcome(world, `GET ${target}?status=401`)).toBe("401 v2");
    },
  );

  test("before a redirect, but not a preflight request that the rule answers", () => {
    const redirect = "{ type: RequestRedirect, requestRedirect: { hostname: b } }";
    const redirecting = meshWith(rules(guarded(redirect, auth())));
    expect(outcome(redirecting, "GET /admin")).toBe("302 v2");
    expect(outcome(redirecting, "GET /admin?status=401")).toBe("401 v2");
    const cors = '{ type: CORS, cors: { allowOrigins: ["https://b.example"] } }';
    const world = meshWith(rules(guarded(auth(), cors)));
    const origin = "origin: https://b.example";
    const preflight = `OPTIONS /admin?status=401; ${origin}; access-control-request-method: PUT`;
    expect(outcome(world, preflight)).toBe("200");
    expect(outcome(meshWith(rules(guarded(auth()))), preflight)).toBe("401 v2");
    expect(world.rawResponse(`GET /admin?status=401; host: a; ${origin}`)).toMatch(
      /^HTTP\/1.1 401.*access-control-allow-origin: https:\/\/b.example/s,
    );
  });

  test("again if the filter changes during the check, and once if anything else does", () => {
    const world = meshWith(rules(guarded(auth())));
    const others = world.resources.filter(({ kind }) => kind !== "HTTPRoute");
    const changeTo = (yaml: string) =>
      world.mesh.clock.after(20, () => world.use([...others, ...readAll(yaml)]));
    changeTo(rules(guarded(auth()), to("v3")));
    expect(outcome(world, "GET /admin?delay=50")).toBe("200 v2 v1");
    changeTo(rules(guarded(auth("", "name: v3, port: 80"))));
    expect(outcome(world, "GET /admin?delay=50")).toBe("200 v2 v3 v1");
  });

  test("once for each request behind a rate limit and a full concurrency limit", () => {
    const world = meshWith(
      rules(guarded(auth())) +
        policy("ConcurrencyLimit", "maxRequests: 1") +
        policy("RateLimit", "limits: [{ name: few, requests: 3, per: 1h }]"),
    );
    const clients = [1, 2, 3].map(() => world.dial(80));
    for (const client of clients) client?.send("GET /admin?delay=20 HTTP/1.1\r\nhost: a\r\n\r\n");
    world.mesh.clock.pass(500);
    expect(clients.map((client) => client?.text.slice(9, 12))).toEqual(["200", "200", "200"]);
    expect(world.reached.map(({ app }) => app).join()).toBe("v2,v2,v2,v1,v1,v1");
  });
});

describe("the check", () => {
  test("has the prefix, the client's path and only the allowed headers", () => {
    const rewrite =
      "{ type: URLRewrite, urlRewrite: { path: { type: ReplaceFullPath, replaceFullPath: /b } } }";
    const settings = ", http: { path: /check, allowedHeaders: [X-Role] }";
    const world = meshWith(rules(guarded(rewrite, auth(settings))));
    outcome(world, "GET /admin/a?q; authorization: me; x-role: owner; cookie: secret");
    const [check = "", request = ""] = world.reached.map(({ text }) => text);
    expect(check).toStartWith("GET /check/admin/a?q HTTP/1.1\r\nhost: a\r\n");
    expect(check.match(/^(?:authorization|x-role|cookie)(?=:)/gm)).toEqual([
      "authorization",
      "x-role",
    ]);
    expect(request).toStartWith("GET /b?q HTTP/1.1");
  });

  test("over gRPC uses HTTP/2, and has all headers or the allowed ones", () => {
    const checkWith = (settings: string) => {
      const world = meshWith(rules(guarded(auth(settings, undefined, "GRPC"))));
      // The app does not speak gRPC, so the check fails.
      expect(outcome(world, "GET /admin; x-role: owner; cookie: secret")).toStartWith("403 v2");
      const text = world.reached.map((one) => one.text).join("");
      expect(text).toStartWith("POST /envoy.service.auth.v3.Authorization/Check");
      return [world.reached[0]?.isHttp2, text.includes("owner"), text.includes("secret")];
    };
    expect(checkWith(", grpc: {}")).toEqual([true, true, true]);
    expect(checkWith(", grpc: { allowedHeaders: [X-Role] }")).toEqual([true, true, false]);
  });

  test("HTTPRouteExternalAuthForwardBodyLimit: has a body up to maxSize, and a longer one gets 413", () => {
    const world = meshWith(rules(guarded(auth(", forwardBody: { maxSize: 1024 }"))));
    const post = (bytes: number) => {
      world.reached.length = 0;
      const [client, body] = [world.dial(80), "z".repeat(bytes)];
      client?.send(`POST /admin HTTP/1.1\r\nhost: a\r\ncontent-length: ${bytes}\r\n\r\n${body}`);
      world.mesh.clock.pass(200);
      const whole = world.reached.filter(({ text }) => text.endsWith(body));
      return [client?.text.slice(9, 12), ...whole.map(({ app }) => app)].join(" ");
    };
    expect([1_023, 1_024, 1_025].map(post)).toEqual(["200 v2 v1", "200 v2 v1", "413"]);
  });
});

describe("the authorizer's headers", () => {
  const ALLOWS =
    "HTTP/1.1 200 OK\r\nx-user: ann\r\nx-hop: 1\r\nx-other: 1\r\nconnection: x-hop\r\n";
  const copying = (names: string) =>
    guarded(auth(`, http: { allowedResponseHeaders: [${names}] }`, "name: gate, port: 80"));
  const copied = (names: string) => {
    const world = withGate(rules(copying(names)), ALLOWS);
    expect(outcome(world, "GET /admin; x-user: forged")).toBe("200 v1");
    return world.reached[0]?.text.match(/^x-(?:user|hop|other):.*/gm);
  };

  test("are copied only if they are listed, and not named by Connection", () => {
    expect(copied("X-User, x-hop")).toEqual(["x-user: ann"]);
    expect(copied("")).toEqual(["x-user: forged"]);
  });

  test("do not select another rule", () => {
    const byUser = `matches: [{ ${path("/admin")}, headers: [{ name: x-user, value: ann }] }], ${to("v3")}`;
    expect(outcome(withGate(rules(byUser, copying("x-user")), ALLOWS), "GET /admin")).toBe(
      "200 v1",
    );
  });
});

describe("the rule fails closed", () => {
  test.each([
    ["name: absent, port: 80", "name"],
    ["name: v2, port: 81", "port"],
    ["name: gate, namespace: other, port: 80", "namespace"],
  ])("with the authorizer { %s }", (backend, field) => {
    const yaml = rules(guarded(auth("", backend)), to("v1"));
    const world = withGate(yaml, "HTTP/1.1 200 OK\r\n", "other");
    expect(outcome(world, "GET /admin")).toBe("500");
    expect(warningsOf(world).join()).toContain(`filters[0].externalAuth.backendRef.${field}`);
  });

  test("on an agent of the previous release, although a wider route matches", () => {
    const wider = route(`{ ${TO_GATEWAY}, rules: [{ ${to("v1")} }] }`, "name: wider");
    const world = meshWith(
      rules(guarded(auth()), `matches: [{ method: PUT }], ${to("v3")}`) + wider,
    );
    const older = new Capabilities(ANNOUNCED.filter((entry) => entry !== OWN_FIELD_SET));
    const forms = world.resources.map((resource) => failClosedForm(resource, older));
    expect(forms.flatMap(({ unknown }) => unknown)).toContain(
      "spec.rules[0].filters[0].externalAuth",
    );
    const sent = forms.flatMap(({ document }) => document ?? []);
    expect(JSON.stringify(sent.map(({ spec }) => spec))).not.toMatch(/externalAuth/i);
    world.use(sent);
    const requests = ["GET /admin", "GET //admin", "GET /", "PUT /; content-length: 0"];
    expect(requests.map((one) => outcome(world, one))).toEqual(["500", "500", "200 v1", "200 v3"]);
  });
});

test("the schema rejects a Service as the parent, a control header and the other protocol's settings", () => {
  const problemsOf = (settings: object, parent: object = {}): string[] => {
    const externalAuth = { protocol: "HTTP", backendRef: { name: "a", port: 80 }, ...settings };
    const spec = {
      parentRefs: [{ name: "public", ...parent }],
      rules: [{ filters: [{ type: "ExternalAuth", externalAuth }] }],
    };
    const type = { apiVersion: "gateway.networking.k8s.io/v1", kind: "HTTPRoute" };
    const { problems } = checkResource({ ...type, metadata: { name: "a" }, spec });
    return problems.map(({ path: at, reason }) => `${at.split(".").at(-1)} ${reason}`);
  };
  expect(problemsOf({})).toEqual([]);
  expect(problemsOf({}, { group: "", kind: "Service" })).toEqual([
    "parentRefs[0] is a Service, whose routes cannot have ExternalAuth: write an AuthorizationPolicy with `action: CUSTOM`",
  ]);
  expect(problemsOf({ http: { allowedResponseHeaders: ["Content-Length", "x-*"] } })).toEqual([
    "allowedResponseHeaders[0] cannot be copied: it frames or addresses the request",
    "allowedResponseHeaders[1] must be a whole name, without `*`",
  ]);
  expect(problemsOf({ grpc: {} })).toEqual(["grpc is not used: the protocol is HTTP"]);
});
