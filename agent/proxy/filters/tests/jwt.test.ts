// Tests JWT authentication in the data path: which requests pass, what the app receives, and that
// clients cannot forge claims.

import { afterEach, beforeAll, describe, expect, mock, spyOn, test } from "bun:test";
import { parseKeySet } from "#agent/api/security/jwks.ts";
import type { RequestAuthenticationSpec } from "#agent/api/security/request-authentication.ts";
import { compileMatch } from "#agent/policy/compile/routes/route-fields.ts";
import { compileTokenRules } from "#agent/policy/compile/workloads/request-authentication.ts";
import { explainDecision } from "#agent/policy/explain/explain-decision.ts";
import { TokenCache } from "#agent/policy/jwt/token-cache.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { HttpRoute } from "#agent/policy/routing.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { jwtAuthenticators } from "#agent/proxy/filters/jwt.ts";
import { Hop, OK, respondEach } from "#test/support/http/one-hop.ts";
import {
  endpoint,
  forwardRoute,
  serverWorkload,
  service,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";
import { compiled } from "#test/support/policy/policy-calls.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";

type JwtRule = NonNullable<RequestAuthenticationSpec["jwtRules"]>[number];
const ISSUER = "https://id.example.com";
let signer: Signer;
beforeAll(async () => {
  signer = await Signer.make("ES512"); // Slow, so that each new token pauses its request.
});
const alice = (claims: object = {}) => signer.sign({ iss: ISSUER, sub: "alice", ...claims });

const TWO_A_MINUTE = {
  name: "default/two",
  to: [],
  byIdentity: false,
  byHeader: undefined,
  slot: 200,
  requests: 2,
  perMs: 60_000,
  burst: 2,
};

const rulesOf = (...jwtRules: JwtRule[]) =>
  compileTokenRules(
    [{ name: "a", namespace: "default", labels: {}, title: "", spec: { jwtRules } }],
    { namespace: "default", labels: {} },
    "istio-system",
  );

function appWith(rule: JwtRule = {}, changes: Partial<LocalWorkload> = {}, appResponse = OK): Hop {
  const hop = new Hop(respondEach(appResponse), { way: "inbound", accessLog: "on" });
  const own = rule.jwksUri === undefined ? { jwks: keySetOf(signer) } : {};
  const tokenRules = rulesOf({ issuer: ISSUER, ...own, ...rule });
  hop.mesh.swapServer({ workloads: [serverWorkload({ tokenRules, ...changes })] });
  return hop;
}

/**
 * Waits for signature verification, which runs in real time. Everything else runs in the fixture's
 * virtual time.
 */
async function settle(hop: Hop, side: "client" | "server" = "server"): Promise<void> {
  for (let i = 0; i < 50 && hop.mesh[side].plane.context.pausedRequests > 0; i++) {
    await hop.mesh[side].tokensVerified();
    hop.pass(1);
  }
  hop.pass();
}

/** Waits for token verification only. Requests may still be paused for another reason. */
async function settleTokens(hop: Hop): Promise<void> {
  for (let i = 0; i < 5; i++) {
    await hop.mesh.server.tokensVerified();
    hop.pass(1);
  }
}

interface RequestParts {
  readonly method?: string;
  readonly target?: string;
  readonly fields?: string;
}
async function request(hop: Hop, { method = "GET", target = "/a", fields = "" }: RequestParts) {
  const [before, seen] = [hop.client.text.length, hop.seen.length];
  hop.send(`${method} ${target} HTTP/1.1\r\nhost: server\r\n${fields}\r\n`);
  await settle(hop);
  const response = hop.client.text.slice(before);
  return { status: Number(response.slice(9, 12)), response, app: hop.seen.slice(seen) };
}
const bearer = (token: string): string => `Authorization: Bearer ${token}\r\n`;

describe("a valid token passes", () => {
  const get = (fields: string) => `GET /a HTTP/1.1\r\nhost: server\r\n${fields}\r\n`;
  const dropCache = () => spyOn(TokenCache.prototype, "find").mockReturnValue(undefined);
  afterEach(() => void mock.restore());

  test("if the cache keeps nothing, and is forwarded as configured", async () => {
    dropCache();
    const target = `/a?access_token=${await alice()}`;
    const { status, app } = await request(appWith({ forwardOriginalToken: true }), { target });
    expect([status, app.split(" ")[1]]).toEqual([200, target]);
  });

  test("if the cache drops it while another token is verified", async () => {
    const [hop, fields] = [appWith(), bearer(await alice())];
    await request(hop, { fields });
    hop.send(get(fields).replace("/a", `/b?access_token=${await alice({ n: 2 })}`));
    dropCache();
    await settle(hop);
    expect(hop.seen).toContain("GET /b ");
  });

  test("if its signature check outlasts the time for fetching keys", async () => {
    const hop = appWith();
    hop.send(get(bearer(await alice())));
    hop.pass(5_000);
    await settle(hop);
    expect(hop.client.text).toStartWith("HTTP/1.1 200");
  });

  test.each([
    [ISSUER, 200],
    ["https://other.example.com", 401],
  ])("only under the rules that arrive during its check: %s gives %d", async (issuer, status) => {
    const hop = appWith();
    hop.send(get(bearer(await alice())));
    const tokenRules = rulesOf({ issuer, jwks: keySetOf(signer), forwardOriginalToken: true });
    hop.mesh.swapServer({ workloads: [serverWorkload({ tokenRules })] });
    await settle(hop);
    expect(hop.client.text).toStartWith(`HTTP/1.1 ${status}`);
  });
});

describe("the app", () => {
  test("gets the request without the token, and without delay once the token is cached", async () => {
    const hop = appWith();
    const fields = bearer(await alice());
    for (let i = 0; i < 2; i++) {
      const { status, app } = await request(hop, { fields });
      expect([status, app.includes("uthorization")]).toEqual([200, false]);
    }
    hop.send(`GET /b HTTP/1.1\r\nhost: server\r\n${fields}\r\n`);
    expect(hop.seen).toContain("GET /b ");
    hop.expectNothingLeft();
  });

  test("gets the query without the token, and with the other parameters intact", async () => {
    const hop = appWith();
    const token = await alice();
    for (const [query, left] of [
      [`access_token=${token}`, "/a"],
      [`access_token=${token}&b=1`, "/a?b=1"],
      [`a=1&access_token=${token}&b=1`, "/a?a=1&b=1"],
      [`a=1&access_token=${token}`, "/a?a=1"],
      [`a=1&access%5Ftoken=${token}&&access_token=${token}`, "/a?a=1&"],
      [`a=1;access_token=${token}&b=1`, "/a?a=1&b=1"],
      [`access.token=${token}&b=1`, "/a?b=1"],
    ]) {
      const { status, app } = await request(hop, { target: `/a?${query}` });
      expect([status, app.split(" ")[1]]).toEqual([200, left ?? ""]);
      expect(app).toContain("\r\nhost: server\r\n");
    }
    expect(JSON.stringify(hop.mesh.server.records())).not.toContain(token);
    hop.expectNothingLeft();
  });

  test("gets the token if forwardOriginalToken is set", async () => {
    const hop = appWith({ forwardOriginalToken: true });
    const fields = bearer(await alice());
    expect((await request(hop, { fields })).app).toContain(fields);
    const target = `/a?access_token=${await alice()}`;
    expect((await request(hop, { target })).app).toStartWith(`GET ${target} `);
  });

  test("gets claim headers that a client cannot forge under any spelling", async () => {
    const hop = appWith({
      outputClaimToHeaders: [{ header: "X-User-Name", claim: "sub" }],
      outputPayloadToHeader: "x-jwt-payload",
    });
    const forged =
      "x-user-name: root\r\nX_User_Name: root\r\nx.user-name: root\r\nX-Jwt-Payload: e30\r\n";
    const { app } = await request(hop, { fields: forged + bearer(await alice()) });
    expect(app.match(/^x.user.name: .*$/gim)).toEqual(["x-user-name: alice"]);
    expect(app.match(/^x-jwt-payload: .*$/gim)?.length).toBe(1);
    const anonymous = await request(hop, { fields: forged });
    expect([anonymous.status, /user.name|payload/i.test(anonymous.app)]).toEqual([200, false]);
    const preflight = `${forged}origin: http://a\r\naccess-control-request-method: PUT\r\n`;
    expect((await request(hop, { method: "OPTIONS", fields: preflight })).app).not.toMatch(
      /user.name/i,
    );
    const trailers = "transfer-encoding: chunked\r\n\r\n0\r\nX_User-Name: root\r\n";
    expect((await request(hop, { method: "POST", fields: trailers })).app).not.toMatch(/root/);
  });

  test("does not get a token header whose spelling evades the check", async () => {
    const hop = appWith({ fromHeaders: [{ name: "x-jwt" }] });
    const { status, app } = await request(hop, { fields: "x_jwt: forged\r\n" });
    expect([status, app.includes("forged")]).toEqual([200, false]);
  });
});

describe("refused", () => {
  test("an invalid token gets 401 with the reason, a wrong audience gets 403, and both are recorded", async () => {
    const hop = appWith({ audiences: ["orders"] });
    const bad = await request(hop, { target: '/a"b?c', fields: bearer("a.b.c") });
    expect(bad.status).toBe(401);
    expect(bad.response).toContain(
      '\r\nwww-authenticate: Bearer realm="http://server/a%22b", error="invalid_token"\r\n',
    );
    expect(bad.response).toContain("Jwt header is an invalid JSON; why: meshctl explain ");
    const other = await request(hop, { fields: bearer(await alice({ aud: "cart" })) });
    expect([other.status, other.app]).toEqual([403, ""]);
    expect(hop.mesh.server.refusals).toMatchObject([
      { cause: "authentication", by: "Jwt header is an invalid JSON" },
      { cause: "authentication", by: "Audiences in Jwt are not allowed" },
    ]);
    expect(hop.mesh.server.records().map((one) => one["response_code_details"])).toContain(
      "jwt_authn_access_denied{Audiences_in_Jwt_are_not_allowed}",
    );
  });

  test("a CORS preflight passes with any token", async () => {
    const hop = appWith();
    const preflight = "origin: http://a\r\naccess-control-request-method: PUT\r\n";
    const fields = preflight + bearer("expired");
    expect((await request(hop, { method: "OPTIONS", fields })).status).toBe(200);
    expect((await request(hop, { method: "OPTIONS", fields: bearer("expired") })).status).toBe(401);
    expect((await request(hop, { method: "GET", fields })).status).toBe(401);
  });

  test("an unresponsive issuer delays only requests with its tokens, until its timeout", async () => {
    const hop = appWith({ jwksUri: `${ISSUER}/keys`, timeout: "2s" });
    hop.send(`GET /a HTTP/1.1\r\nhost: server\r\n${bearer(await alice())}\r\n`);
    expect([hop.client.text, hop.mesh.server.wantedKeys]).toEqual(["", [`${ISSUER}/keys`]]);
    const other = hop.dial();
    hop.send("GET /b HTTP/1.1\r\nhost: server\r\n\r\n", other);
    expect(other.text).toStartWith("HTTP/1.1 200");
    hop.pass(3_100);
    expect(hop.client.text).toStartWith("HTTP/1.1 401");
  });
});

test("a request that is verified again after a key change counts once against the rate limit", async () => {
  const jwksUri = `${ISSUER}/keys`;
  const limits = {
    concurrencyLimit: {
      name: "default/one",
      maxRequests: 1,
      queueRequests: 9,
      queueMs: 5_000,
      weights: [],
      slot: 500,
      callerSlots: [505, 510, 515, 520],
    },
    rateLimits: [TWO_A_MINUTE],
  };
  const hop = appWith({ jwksUri }, limits, "");
  const other = await Signer.make("ES256", "other");
  const publish = (...signers: Signer[]) =>
    jwtAuthenticators(hop.mesh.server.plane).onKeys([
      { url: jwksUri, keys: parseKeySet(keySetOf(...signers)) },
    ]);
  publish(signer, other);
  const text = `GET /a HTTP/1.1\r\nhost: server\r\n${bearer(await alice())}\r\n`;
  const clients = [hop.client, hop.dial()];
  for (const client of clients) {
    hop.send(text, client);
    await settleTokens(hop);
  }
  expect(hop.apps).toHaveLength(1);
  publish(signer);
  hop.respond(OK, 0);
  await settle(hop);
  hop.respond(OK, hop.apps.length - 1);
  expect(clients.map((client) => client.text.slice(9, 12))).toEqual(["200", "200"]);
});

test("a valid token stays valid if another key is removed during its verification", async () => {
  const jwksUri = `${ISSUER}/keys`;
  const hop = appWith({ jwksUri });
  const other = await Signer.make("ES256", "other");
  for (const signers of [[signer, other], [signer]]) {
    const keys = parseKeySet(keySetOf(...signers));
    jwtAuthenticators(hop.mesh.server.plane).onKeys([{ url: jwksUri, keys }]);
    if (signers.length > 1)
      hop.send(`GET /a HTTP/1.1\r\nhost: server\r\n${bearer(await alice())}\r\n`);
  }
  await settle(hop);
  expect(hop.statuses).toEqual([200]);
});

test("a calling workload's routes match on JWT claims", async () => {
  const hop = new Hop(respondEach(OK), { way: "outbound" });
  const beta = {
    "@request.auth.claims.group": { exact: "beta" },
    "@request.auth.claims[plan][name]": {},
  };
  const match = compileMatch({ headers: beta, withoutHeaders: { "@request.auth.claims.old": {} } });
  const toBeta: HttpRoute = {
    ...forwardRoute(),
    matches: [match],
    action: { is: "direct", status: 299, body: "beta" },
  };
  const tokenRules = rulesOf({ issuer: ISSUER, jwks: keySetOf(signer) });
  hop.mesh.swapClient({
    workloads: [workload("client", { tokenRules })],
    services: [service({}, [toBeta, forwardRoute()])],
    endpoints: [endpoint(0, { mesh: undefined })],
  });
  const statusFor = async (fields: string): Promise<number> => {
    hop.client.take();
    hop.send(`GET / HTTP/1.1\r\nhost: server\r\n${fields}\r\n`);
    await settle(hop, "client");
    return Number(hop.client.text.slice(9, 12));
  };
  const claims = { group: "beta", plan: { name: "gold" } };
  expect(await statusFor(bearer(await alice(claims)))).toBe(299);
  expect(await statusFor(bearer(await alice({ group: "beta" })))).toBe(200);
  expect(await statusFor(bearer(await alice({ ...claims, old: "x" })))).toBe(200);
  expect(await statusFor("")).toBe(200);
  const forged = bearer(`${await alice(claims)}x`);
  expect(await statusFor(forged)).toBe(200); // Rejecting the token is left to the destination host.
  expect(hop.seen).toContain(forged);
});

test("an outbound rate limit counts a request once, although the router waits for its token", async () => {
  const hop = new Hop(respondEach(OK), { way: "outbound" });
  const match = compileMatch({ headers: { "@request.auth.claims.sub": { exact: "alice" } } });
  const tokenRules = rulesOf({ issuer: ISSUER, jwks: keySetOf(signer) });
  hop.mesh.swapClient({
    workloads: [
      workload("client", { tokenRules, rateLimits: [{ ...TWO_A_MINUTE, outboundHosts: ["*"] }] }),
    ],
    services: [service({}, [{ ...forwardRoute(), matches: [match] }])],
    endpoints: [endpoint(0, { mesh: undefined })],
  });
  for (const jti of ["a", "b", "c"]) {
    hop.send(`GET / HTTP/1.1\r\nhost: server\r\n${bearer(await alice({ jti }))}\r\n`);
    await settle(hop, "client");
  }
  expect(hop.statuses).toEqual([200, 200, 429]);
});

describe("policies", () => {
  const only = (...rules: object[]): Partial<LocalWorkload> => ({
    authorization: compiled({ "default/a": { rules } }),
  });

  test("allow end users by their claims, and by headers derived from them", async () => {
    const hop = appWith(
      { outputClaimToHeaders: [{ header: "x-team", claim: "team" }] },
      only(
        {
          to: [{ operation: { paths: ["/user"] } }],
          from: [{ source: { requestPrincipals: ["*"] } }],
        },
        {
          to: [{ operation: { paths: ["/team"] } }],
          when: [{ key: "request.headers[x-team]", values: ["blue"] }],
        },
      ),
    );
    const fields = bearer(await alice({ team: "blue" }));
    expect((await request(hop, { target: "/user" })).status).toBe(403);
    expect((await request(hop, { target: "/user", fields })).status).toBe(200);
    expect((await request(hop, { target: "/user" })).status).toBe(403);
    expect((await request(hop, { target: "/team", fields })).status).toBe(200);
    expect((await request(hop, { target: "/team", fields: "x-team: blue\r\n" })).status).toBe(403);
  });

  test.each([
    [
      0,
      { to: [{ operation: { paths: ["/a"] } }], from: [{ source: { ipBlocks: ["0.0.0.0/0"] } }] },
    ],
    [
      1,
      {
        from: [{ source: { requestPrincipals: ["*"] } }],
        when: [{ key: "request.auth.claims[sub]", values: ["alice"] }],
      },
    ],
  ])("parse a cached token %d times for %j", async (count, rule) => {
    const hop = appWith({}, only(rule));
    const fields = bearer(await alice());
    await request(hop, { fields });
    using parse = spyOn(JSON, "parse");
    expect((await request(hop, { fields })).status).toBe(200);
    expect(parse.mock.calls.filter(([text]) => text.includes("alice"))).toHaveLength(count);
  });

  test("explain a denial with the token's relevant claims", async () => {
    const hop = appWith(
      {},
      only({ when: [{ key: "request.auth.claims[group]", values: ["beta"] }] }),
    );
    const fields = bearer(await alice({ group: "alpha", secret: "x" }));
    const { response } = await request(hop, { fields });
    const id = /x-ironmesh-decision: (\S+)/.exec(response)?.[1] ?? "";
    const found = hop.mesh.server.decisions.find(id);
    expect(JSON.stringify(found?.record)).not.toContain("secret");
    if (found === undefined) throw new Error("no decision");
    const { explanation } = explainDecision(
      found,
      hop.mesh.server.plane.view?.snapshot as Snapshot,
    );
    expect(JSON.stringify(explanation?.steps.at(-1))).toContain("alpha");
  });

  test("keep a WebSocket's user across a policy change", async () => {
    const users = only({ from: [{ source: { requestPrincipals: ["*"] } }] });
    const switching =
      "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: chat\r\n\r\n";
    const hop = appWith({}, users, switching);
    const fields = `connection: upgrade\r\nupgrade: chat\r\n${bearer(await alice())}`;
    expect((await request(hop, { fields })).status).toBe(101);
    const tokenRules = rulesOf({ issuer: ISSUER, jwks: keySetOf(signer) });
    hop.mesh.swapServer({ version: 3, workloads: [serverWorkload({ tokenRules, ...users })] });
    hop.pass();
    expect(hop.isOver).toBe(false);
  });
});

describe("presence: REQUIRED", () => {
  const OTHER = "https://scopes.example.com";
  const scoped = () => signer.sign({ iss: OTHER, sub: "reports" });
  const appWithRules = (...rules: JwtRule[]): Hop =>
    appWith(
      {},
      { tokenRules: rulesOf(...rules.map((rule) => ({ jwks: keySetOf(signer), ...rule }))) },
    );
  const user: JwtRule = {
    issuer: ISSUER,
    presence: "REQUIRED",
    outputClaimToHeaders: [{ header: "x-user", claim: "sub" }],
  };
  const scope: JwtRule = {
    issuer: OTHER,
    fromHeaders: [{ name: "x-scope-token" }],
    outputClaimToHeaders: [{ header: "x-scope", claim: "sub" }],
  };

  test("rejects a request without a token, and names no error in the challenge", async () => {
    const { status, response, app } = await request(appWithRules(user), {});
    expect([status, app]).toEqual([401, ""]);
    expect(response).toContain('www-authenticate: Bearer realm="http://server/a"\r\n');
    expect(response).toContain("Jwt is missing");
  });

  test("accepts the token at any of the rule's locations, and lets a preflight pass", async () => {
    const hop = appWithRules(user);
    expect((await request(hop, { fields: bearer(await alice()) })).status).toBe(200);
    const byQuery = await request(hop, { target: `/a?access_token=${await alice()}` });
    expect([byQuery.status, byQuery.app.split(" ")[1]]).toEqual([200, "/a"]);
    const fields = "origin: https://a.example\r\naccess-control-request-method: PUT\r\n";
    expect((await request(hop, { method: "OPTIONS", fields })).status).toBe(200);
    expect((await request(hop, { fields: "authorization: Basic YTpi\r\n" })).status).toBe(401);
  });

  test("is not satisfied by the token of an optional rule, at any location", async () => {
    const fields = `x-scope-token: ${await scoped()}\r\n`;
    expect((await request(appWithRules(user, scope), { fields })).status).toBe(401);
    const beside = appWithRules(user, { issuer: OTHER });
    expect((await request(beside, { fields: bearer(await scoped()) })).status).toBe(401);
  });

  test("is satisfied by a token that an earlier optional rule accepts too", async () => {
    const hop = appWithRules({ issuer: ISSUER }, user);
    expect((await request(hop, { fields: bearer(await alice()) })).status).toBe(200);
  });

  test("of two rules needs both tokens, and passes the claims of both to the app", async () => {
    const hop = appWithRules(user, { ...scope, presence: "REQUIRED" });
    const [first, second] = [bearer(await alice()), `x-scope-token: ${await scoped()}\r\n`];
    for (const _ of ["verified", "cached"]) {
      const { app } = await request(hop, { fields: `${first}${second}x-scope: forged\r\n` });
      expect(app.match(/^(?:x-user|x-scope.*|authorization):.*/gim)).toEqual([
        "x-user: alice",
        "x-scope: reports",
      ]);
    }
    expect((await request(hop, { fields: first })).status).toBe(401);
    expect((await request(hop, { fields: second })).status).toBe(401);
  });

  test("of two rules for one header needs a token that satisfies both", async () => {
    const hop = appWithRules(user, { issuer: ISSUER, audiences: ["shop"], presence: "REQUIRED" });
    const statusWith = async (aud: string) =>
      (await request(hop, { fields: bearer(await alice({ aud })) })).status;
    expect([await statusWith("shop"), await statusWith("blog")]).toEqual([200, 403]);
  });
});
