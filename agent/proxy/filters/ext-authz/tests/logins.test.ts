// Tests an ext_authz provider together with JWT authentication and routes, as a login proxy uses it.
import { beforeAll, describe, expect, test } from "bun:test";
import { ISSUER, LoginMesh, resource, valuesIn } from "#test/support/gateway/login-mesh.ts";
import { allows } from "#test/support/mesh/ext-authz-fixture.ts";
import { Signer } from "#test/support/security/tokens.ts";

let signer: Signer;
beforeAll(async () => {
  signer = await Signer.make("ES256");
});
const tokenOf = (sub: string, claims: object = {}) => signer.sign({ iss: ISSUER, sub, ...claims });
const bearer = (token: string): string => `authorization: Bearer ${token}\r\n`;
const jwtRule = { outputClaimToHeaders: [{ header: "x-user", claim: "sub" }] };
const TO_REMOVE = "x-envoy-auth-headers-to-remove";

describe.each(["gateway", "app"] as const)("with the policies at the %s", (at) => {
  test("a token from the provider is verified, and its claims reach the app", async () => {
    for (const forwardOriginalToken of [false, true]) {
      const mesh = new LoginMesh(signer, { at, jwtRule: { ...jwtRule, forwardOriginalToken } });
      const token = await tokenOf("alice");
      mesh.checkResponse = allows(bearer(token));
      // The first request waits for the signature, and the second finds it cached.
      for (let i = 0; i < 2; i++) {
        const { status, app, checks } = await mesh.request("content-length: 2\r\n", "PUT /a", "ab");
        expect([status, checks.length, valuesIn(app, "x-user")]).toEqual([200, 1, ["alice"]]);
        expect(valuesIn(app, "authorization")).toEqual(
          forwardOriginalToken ? [`Bearer ${token}`] : [],
        );
        expect(app).toEndWith("\r\n\r\nab");
      }
    }
  });

  test("only the token that the provider leaves is verified", async () => {
    const mesh = new LoginMesh(signer, { at, jwtRule });
    const [alice, bob] = [bearer(await tokenOf("alice")), bearer(await tokenOf("bob"))];
    for (const [sent, returned, status, users] of [
      ["", "", 403, []],
      [bob, "", 200, ["bob"]],
      [bob, alice, 200, ["alice"]],
      [bearer("opaque"), alice, 200, ["alice"]],
      [bob, bearer("forged"), 401, []],
      [bob, `${TO_REMOVE}: authorization\r\n`, 403, []],
    ] as const) {
      mesh.checkResponse = allows(returned);
      const found = await mesh.request(sent);
      expect([found.status, valuesIn(found.app, "x-user")]).toEqual([status, [...users]]);
    }
  });

  test("the provider can pass the token in a cookie", async () => {
    const mesh = new LoginMesh(signer, { at, jwtRule: { ...jwtRule, fromCookies: ["id"] } });
    mesh.checkResponse = allows(`cookie: id=${await tokenOf("alice")}\r\n`);
    expect(valuesIn((await mesh.request("cookie: id=old\r\n")).app, "x-user")).toEqual(["alice"]);
  });

  test("the provider receives the client's tokens, and the app does not", async () => {
    const mesh = new LoginMesh(signer, { at, jwtRule });
    const token = await tokenOf("alice");
    mesh.checkResponse = allows("x-more: 1\r\n");
    const { app, checks } = await mesh.request(bearer(token), `GET /a?x=1&access_token=${token}&y`);
    expect(checks[0]).toStartWith(`GET /a?x=1&access_token=${token}&y HTTP/1.1\r\n`);
    expect(valuesIn(checks[0], "authorization")).toEqual([`Bearer ${token}`]);
    expect(app).toStartWith("GET /a?x=1&y HTTP/1.1\r\n");
    expect(app).not.toContain(token);
  });

  test("a token in the query does not reach the app in x-envoy-original-path", async () => {
    const mesh = new LoginMesh(signer, { at, route: { rewrite: { uri: "/b" } } });
    const token = await tokenOf("alice");
    const { status, app } = await mesh.request("", `GET /a?access_token=${token}`);
    expect([status, app.includes(token)]).toEqual([200, false]);
  });

  test("a forged claim header reaches neither the CUSTOM rules, the provider nor the app", async () => {
    const custom = [{ when: [{ key: "request.headers[x-user]", notValues: ["root"] }] }];
    const mesh = new LoginMesh(signer, { at, jwtRule, custom, allow: [{}] });
    mesh.checkResponse = allows("x-user: provider\r\n");
    const { status, app, checks } = await mesh.request("x-user: root\r\nX_User: root\r\n");
    expect([status, checks.length]).toEqual([200, 1]);
    expect(valuesIn(checks[0] + app, "x-user")).toEqual([]);
  });

  test("the check's additional headers are filled in for each request", async () => {
    const includeAdditionalHeadersInCheck = {
      "X-Redirect": "%REQ(x-forwarded-proto)%://%REQ(:AUTHORITY)%%REQ(:path)%",
      "x-client": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% %DOWNSTREAM_PEER_URI_SAN%.",
      "x-tenant": "%REQ(tenant?x-user):3%",
      "x-share": "5%% of %QUERY_PARAM(n)%",
    };
    const provider = { includeAdditionalHeadersInCheck };
    const mesh = new LoginMesh(signer, { at, jwtRule, provider });
    const seen = async (fields: string, line: string) => {
      const { checks } = await mesh.request(fields, line);
      return Object.keys(includeAdditionalHeadersInCheck).map((one) => valuesIn(checks[0], one));
    };
    const client =
      at === "app" ? "10.0.0.1 spiffe://mesh/ns/istio-system/sa/edge." : "198.51.100.7 .";
    expect(await seen("tenant: blue\r\n", "GET /a?n=%25REQ(b)%25")).toEqual([
      ["http://shop/a?n=%25REQ(b)%25"],
      [client],
      ["blu"],
      ["5% of %REQ(b)%"],
    ]);
    // An empty value leaves no room for the client's own.
    const forged =
      "x-tenant: red\r\nx-user: root\r\nx-redirect: evil\r\nx-forwarded-proto: ftp\r\n";
    expect(await seen(forged, "GET /b")).toEqual([["http://shop/b"], [client], [], ["5% of "]]);
  });

  test("the provider may add 50 KB to the request, and to the response", async () => {
    const mesh = new LoginMesh(signer, { at, allow: [{}] });
    const long = "g".repeat(50_000);
    mesh.checkResponse = allows(`x-groups: ${long}\r\n`);
    expect(valuesIn((await mesh.request()).app, "x-groups")).toEqual([long]);
    const cookies = Array.from({ length: 12 }, (_, i) => `session_${i}=${long.slice(0, 4_000)}`);
    mesh.checkResponse = allows(cookies.map((one) => `set-cookie: ${one}\r\n`).join(""));
    const { status, response } = await mesh.request();
    expect([status, valuesIn(response, "set-cookie")]).toEqual([200, cookies]);
  });

  test("a request that the provider makes larger than a head gets 431", async () => {
    const mesh = new LoginMesh(signer, { at, allow: [{}], provider: { failOpen: true } });
    mesh.checkResponse = allows(`x-groups: ${"g".repeat(40_000)}\r\n`);
    const { status, app } = await mesh.request(`other: ${"o".repeat(40_000)}\r\n`);
    expect([status, app]).toEqual([431, ""]);
  });

  test("a renewed cookie reaches the client with a denial too", async () => {
    const mesh = new LoginMesh(signer, { at });
    mesh.checkResponse = allows("set-cookie: session=new\r\n");
    const { status, response } = await mesh.request();
    expect([status, valuesIn(response, "set-cookie")]).toEqual([403, ["session=new"]]);
  });
});

describe("at a gateway", () => {
  test("the provider receives the forwarding headers that the app does", async () => {
    const mesh = new LoginMesh(signer, { allow: [{}] });
    const forged = "x-forwarded-for: 10.9.9.9\r\nx-forwarded-proto: https\r\n";
    const { app, checks } = await mesh.request(forged);
    for (const head of [checks[0], app]) {
      expect(valuesIn(head, "x-forwarded-for")).toEqual(["10.9.9.9,198.51.100.7"]);
      expect(valuesIn(head, "x-forwarded-proto")).toEqual(["http"]);
    }
  });

  test("the route's operators read the forwarding headers that the app gets", async () => {
    const set = { "x-seen": "%REQ(x-forwarded-proto)% %REQ(x-forwarded-for)%" };
    const route = { headers: { request: { set }, response: { set } } };
    const mesh = new LoginMesh(signer, { allow: [{}], route });
    const forged = "x-forwarded-for: 10.9.9.9\r\nx-forwarded-proto: https\r\n";
    for (const [sent, returned, seen] of [
      ["", "", "http 198.51.100.7"],
      [forged, "", "http 10.9.9.9,198.51.100.7"],
      [forged, "x-forwarded-for: 10.1.1.1\r\n", "http 10.1.1.1"],
    ] as const) {
      mesh.checkResponse = allows(returned);
      const { app, response } = await mesh.request(sent);
      expect(valuesIn(app + response, "x-seen")).toEqual([seen, seen]);
    }
  });

  test("a client's x-forwarded-proto satisfies no policy and no route", async () => {
    const allow = [{ when: [{ key: "request.headers[x-forwarded-proto]", values: ["https"] }] }];
    const route = { match: [{ headers: { "x-forwarded-proto": { exact: "https" } } }] };
    for (const [settings, status] of [
      [{ allow }, 403],
      [{ allow: [{}], route }, 404],
    ] as const) {
      const mesh = new LoginMesh(signer, settings);
      expect((await mesh.request("x-forwarded-proto: https\r\n")).status).toBe(status);
    }
  });

  test("the route's header changes read and replace the provider's and the claims' headers", async () => {
    const request = {
      set: { "x-mail": "%REQ(x-auth-mail)%", "x-name": "%REQ(x-user)%", "x-role": "route" },
      remove: ["x-secret"],
    };
    const mesh = new LoginMesh(signer, { jwtRule, route: { headers: { request } } });
    const fields = "x-auth-mail: alice@a\r\nx-role: provider\r\nx-secret: 1\r\n";
    mesh.checkResponse = allows(bearer(await tokenOf("alice")) + fields);
    const { app } = await mesh.request("x-auth-mail: root@a\r\n");
    expect(["x-mail", "x-name", "x-role", "x-secret"].map((one) => valuesIn(app, one))).toEqual([
      ["alice@a"],
      ["alice"],
      ["route"],
      [],
    ]);
  });

  test("consistent hashing reads the provider's header", async () => {
    const trafficPolicy = { loadBalancer: { consistentHash: { httpHeaderName: "x-id" } } };
    const rule = resource("DestinationRule", { host: "web", trafficPolicy }, "web", "default");
    const mesh = new LoginMesh(signer, { allow: [{}], more: [rule] }, ["web-v1", "web-v2"]);
    mesh.checkResponse = allows("x-id: alice\r\n");
    const apps = new Set<string | undefined>();
    for (let i = 0; i < 12; i++) apps.add((await mesh.request(`x-id: ${i}\r\n`)).appName);
    expect([...apps]).toEqual([expect.stringMatching(/^web/)]);
  });

  test("consistent hashing reads a cookie that follows a removed token or hop-by-hop header", async () => {
    const trafficPolicy = { loadBalancer: { consistentHash: { httpCookie: { name: "id" } } } };
    const rule = resource("DestinationRule", { host: "web", trafficPolicy }, "web", "default");
    const settings = {
      allow: [{}],
      custom: [{ to: [{ operation: { paths: ["/other"] } }] }],
      more: [rule],
    };
    const mesh = new LoginMesh(signer, settings, ["web-v1", "web-v2"]);
    const apps = new Set<string | undefined>();
    for (const before of ["", "connection: keep-alive\r\n", bearer(await tokenOf("alice"))])
      for (let i = 0; i < 12; i++)
        apps.add((await mesh.request(`${before}cookie: id=1\r\n`)).appName);
    expect([...apps]).toEqual([expect.stringMatching(/^web/)]);
  });

  test("a renewed cookie reaches the client with the route's own reply, and with a timeout", async () => {
    for (const [route, status] of [
      [{ route: undefined, redirect: { uri: "/b" } }, 301],
      [{ timeout: "10ms" }, 504],
    ] as const) {
      const mesh = new LoginMesh(signer, { allow: [{}], route });
      mesh.checkResponse = allows("set-cookie: session=new\r\n");
      const found = await mesh.request("", "GET /a?delay=1000");
      expect([found.status, valuesIn(found.response, "set-cookie")]).toEqual([
        status,
        ["session=new"],
      ]);
    }
  });
});

describe("a gateway's denial", () => {
  const corsPolicy = { allowOrigins: [{ exact: "https://a.example" }], allowCredentials: true };
  const ORIGIN = "origin: https://a.example\r\n";
  const corsIn = (response: string) => response.match(/(?<=access-control-).*/g) ?? [];

  test("has the route's CORS headers, whichever filter denies", async () => {
    const mesh = new LoginMesh(signer, { route: { corsPolicy }, jwtRule: { audiences: ["a"] } });
    const own = "HTTP/1.1 401 No\r\naccess-control-allow-origin: *\r\ncontent-length: 0\r\n\r\n";
    for (const [checkResponse, status] of [
      [own, 401],
      ["HTTP/1.1 500 No\r\ncontent-length: 0\r\n\r\n", 403],
      [allows(bearer("expired")), 401],
      [allows(bearer(await tokenOf("alice", { aud: "b" }))), 403],
      [allows(), 403],
    ] as const) {
      mesh.checkResponse = checkResponse;
      const found = await mesh.request(ORIGIN);
      expect([found.status, corsIn(found.response)]).toEqual([
        status,
        ["allow-origin: https://a.example", "allow-credentials: true"],
      ]);
    }
  });

  test("has none for another origin, another route or a preflight request", async () => {
    const route = { corsPolicy, match: [{ uri: { exact: "/a" } }] };
    const mesh = new LoginMesh(signer, { route });
    for (const [fields, line] of [
      ["origin: https://evil.example\r\n", "GET /a"],
      [ORIGIN, "GET /b"],
      [`${ORIGIN}access-control-request-method: PUT\r\n`, "OPTIONS /a"],
    ]) {
      const { status, response } = await mesh.request(fields, line);
      expect([status, corsIn(response)]).toEqual([403, []]);
    }
  });

  test("has them too if it comes from the app's agent", async () => {
    const mesh = new LoginMesh(signer, { at: "app", route: { corsPolicy } });
    const { status, response } = await mesh.request(ORIGIN);
    expect([status, corsIn(response)[0]]).toEqual([403, "allow-origin: https://a.example"]);
  });
});

test("a check's additional header with an unusable operator is rejected", () => {
  for (const [value, reason] of [
    ["100%", "write `%%` for a literal percent sign"],
    ["%ROUTE_NAME%", "has no value yet when the request is checked"],
    ["%RESP(a)%", "has no value yet when the request is checked"],
  ]) {
    const provider = { includeAdditionalHeadersInCheck: { "x-a": value } };
    expect(() => new LoginMesh(signer, { provider })).toThrow(reason);
  }
});

test("a CUSTOM policy with a clause on tokens is rejected, with its place", () => {
  for (const [rule, path] of [
    [{ from: [{ source: { requestPrincipals: ["*"] } }] }, "from[0].source.requestPrincipals"],
    [{ from: [{ source: { notRequestPrincipals: ["*"] } }] }, "source.notRequestPrincipals"],
    [{ when: [{ key: "request.auth.claims[a]", values: ["b"] }] }, "spec.rules[1].when[0].key"],
    [{ when: [{ key: "request.auth.audiences", notValues: ["b"] }] }, "spec.rules[1].when[0].key"],
  ] as const) {
    const apply = () => new LoginMesh(signer, { custom: [{}, rule] });
    expect(apply).toThrow(path);
    expect(apply).toThrow("runs before tokens are verified");
  }
});
