// Tests tokens and key sets in the shapes that common issuers document, and claims that are numbers.
import { beforeAll, describe, expect, test } from "bun:test";
import { userIn } from "#agent/policy/authz/recorded-claims.ts";
import { findClaim } from "#agent/policy/jwt/token-output.ts";
import {
  ISSUER,
  LoginMesh,
  type LoginSettings,
  valuesIn,
} from "#test/support/gateway/login-mesh.ts";
import { Signer } from "#test/support/security/tokens.ts";

let signer: Signer;
beforeAll(async () => {
  signer = await Signer.make("RS256", "key-1");
});

const claimIs = (path: string, ...values: string[]) => ({
  key: `request.auth.claims${path}`,
  values,
});

/** Returns the status, and the app's header for each of `claims`. */
async function send(token: string, claims: readonly string[], settings: LoginSettings) {
  const outputClaimToHeaders = claims.map((claim, i) => ({ header: `x-c${i}`, claim }));
  const jwtRule = { ...settings.jwtRule, ...(claims.length > 0 ? { outputClaimToHeaders } : {}) };
  const mesh = new LoginMesh(signer, { ...settings, jwtRule, custom: [] });
  const { status, app } = await mesh.request(`Authorization: Bearer ${token}\r\n`);
  return [status, ...claims.map((_, i) => valuesIn(app, `x-c${i}`)[0])];
}

interface Shape {
  readonly claims: { readonly iss: string; readonly sub: string; readonly [name: string]: unknown };
  readonly header?: object;
  /** Members of the published key, besides its numbers and id. */
  readonly key: object;
  readonly audience: string;
  readonly when: readonly { readonly key: string; readonly values: readonly string[] }[];
  readonly headers: { readonly [claim: string]: string };
}

const GROUPS = Array.from({ length: 200 }, (_, i) => `0760b6cf-170e-4a14-91b3-${1e11 + i}`);
const CERTIFICATE = { x5c: ["MIIC"], x5t: "dGh1bWI" };
const SHAPES: Record<string, Shape> = {
  Keycloak: {
    claims: {
      iss: "https://sso.example.com/realms/shop",
      sub: "f:5d1e0e0c-8f4b-4b0e-9d0a-3f1f6a1c2b7e:alice",
      aud: ["orders", "account"],
      azp: "web",
      typ: "Bearer",
      nbf: 0,
      scope: "openid email profile",
      "allowed-origins": ["/*"],
      email_verified: true,
      realm_access: { roles: ["offline_access", "admin"] },
      resource_access: { "orders-api": { roles: ["read"] } },
      groups: ["/staff/ops"],
      name: "Jörg Müller",
    },
    header: { typ: "JWT" },
    key: { alg: "RS256", use: "sig", ...CERTIFICATE, "x5t#S256": "dGh1bWI" },
    audience: "orders",
    when: [
      claimIs("[realm_access][roles]", "admin"),
      claimIs("[resource_access][orders-api][roles]", "read"),
      claimIs("[scope]", "email"),
      claimIs("[groups]", "/staff/*"),
      { key: "request.auth.presenter", values: ["web"] },
    ],
    headers: {
      "realm_access.roles": btoa('["offline_access","admin"]'),
      scope: "openid email profile",
      email_verified: "true",
      name: Buffer.from("Jörg Müller").toString("latin1"),
    },
  },
  Auth0: {
    claims: {
      iss: "https://shop.eu.auth0.com/",
      sub: "google-oauth2|103547991597142817347",
      aud: ["https://api.example.com/", "https://shop.eu.auth0.com/userinfo"],
      permissions: ["read:orders"],
      "https://example.com/roles": ["admin"],
      "https://example.com/app": { plan: "gold" },
    },
    header: { typ: "at+jwt" },
    key: { alg: "RS256", use: "sig", ...CERTIFICATE },
    audience: "https://api.example.com/",
    when: [
      claimIs("[https://example.com/roles]", "admin"),
      claimIs("[permissions]", "read:*"),
      { key: "request.auth.audiences", values: ["https://api.example.com/"] },
    ],
    headers: {
      sub: "google-oauth2|103547991597142817347",
      "https://example.com/roles": btoa('["admin"]'),
      "https://example.com/app.plan": "gold",
    },
  },
  "Entra ID": {
    claims: {
      iss: "https://sts.windows.net/72f988bf-86f1-41af-91ab-2d7cd011db47/",
      sub: "AAAAAAAAAAAAAAAAAAAAAIkzqFVrSaSaFHy782bbtaQ",
      aud: "api://6e74172b-be56-4843-9ff4-e66a39bb12e3",
      scp: "Orders.Read User.Read",
      roles: ["Orders.Admin"],
      groups: GROUPS, // the most that it puts into a token
      ver: "1.0",
    },
    header: { typ: "JWT", x5t: "dGh1bWI" },
    key: {
      use: "sig",
      ...CERTIFICATE,
      issuer: "https://login.microsoftonline.com/{tenantid}/v2.0",
    },
    audience: "api://6e74172b-be56-4843-9ff4-e66a39bb12e3",
    when: [
      claimIs("[groups]", GROUPS.at(-1) ?? ""),
      claimIs("[roles]", "Orders.Admin"),
      claimIs("[scp]", "User.Read"),
    ],
    headers: { groups: btoa(JSON.stringify(GROUPS)), ver: "1.0" },
  },
  Kubernetes: {
    claims: {
      iss: "https://kubernetes.default.svc.cluster.local",
      sub: "system:serviceaccount:shop:cart",
      aud: ["https://kubernetes.default.svc.cluster.local"],
      "kubernetes.io": { namespace: "shop", serviceaccount: { name: "cart" }, warnafter: 1_800 },
    },
    key: { alg: "RS256", use: "sig" },
    audience: "https://kubernetes.default.svc.cluster.local",
    when: [claimIs("[kubernetes.io][serviceaccount][name]", "cart")],
    headers: { "kubernetes.io.namespace": "shop", "kubernetes.io.warnafter": "1800" },
  },
  "Kubernetes' Secret of a service account": {
    claims: {
      iss: "kubernetes/serviceaccount",
      sub: "system:serviceaccount:shop:cart",
      "kubernetes.io/serviceaccount/namespace": "shop",
    },
    key: { alg: "RS256", use: "sig" },
    audience: "",
    when: [claimIs("[kubernetes.io/serviceaccount/namespace]", "shop")],
    headers: { "kubernetes.io/serviceaccount/namespace": "shop" },
  },
};

for (const [name, shape] of Object.entries(SHAPES))
  describe(`a token of ${name}`, () => testShape(shape));

function testShape({ claims, header, key, audience, when, headers }: Shape): void {
  const from = [{ source: { requestPrincipals: [`${claims.iss}/${claims.sub}`] } }];
  const jwtRule = () => {
    const { kty, kid, n, e } = signer.jwk;
    // Keycloak also publishes a key for encryption.
    const keys = [
      { kty, kid: "enc", n, e, use: "enc", alg: "RSA-OAEP" },
      { kty, kid, n, e, ...key },
    ];
    const audiences = audience === "" ? undefined : [audience];
    const jwks = JSON.stringify({ keys });
    return { issuer: claims.iss, jwks, audiences, spaceDelimitedClaims: ["scp"] };
  };

  test("matches by its principal and claims, which reach the app", async () => {
    const token = await signer.sign(claims, header);
    for (const at of ["gateway", "app"] as const) {
      const settings = { at, jwtRule: jwtRule(), allow: [{ from, when }] };
      const found = await send(token, Object.keys(headers), settings);
      expect(found).toEqual([200, ...Object.values(headers)]);
    }
  });

  test("is denied by a policy for other values", async () => {
    const allow = when.map(({ key }) => ({ from, when: [{ key, values: ["other"] }] }));
    const token = await signer.sign(claims, header);
    expect(await send(token, [], { jwtRule: jwtRule(), allow })).toEqual([403]);
  });
}

const tokenWith = (members: string) => signer.signText(`{"iss":"${ISSUER}","sub":"a",${members}}`);

test("a nested claim comes before one with a dot in its name", async () => {
  const token = await tokenWith('"a.b":"flat","a":{"b":"nested"},"a.c":"flat"');
  expect(await send(token, ["a.b", "a.c", "a.d"], {})).toEqual([200, "nested", "flat", undefined]);
});

test("the search for a long dotted name reads each member of the token once at most", () => {
  let reads = 0;
  const counted: ProxyHandler<object> = {
    getOwnPropertyDescriptor(target, key) {
      reads++;
      return Reflect.getOwnPropertyDescriptor(target, key);
    },
  };
  const tree = (depth: number): object =>
    new Proxy(depth === 0 ? {} : { a: tree(depth - 1), "a.a": tree(depth - 1) }, counted);
  expect(findClaim(tree(4), "a.".repeat(255).concat("a"))).toBeUndefined();
  expect(reads).toBeLessThanOrEqual(30);
});

describe("a number", () => {
  const ID = "1234567890123456789";

  test("reaches the app with its exact value, also inside a list or an object", async () => {
    const same = [ID, `-${ID}`, "9007199254740993", "0.12345678901234567890", "0.0000001", "1e400"];
    const simplified = { "1.0": "1", "1e3": "1000", "1.50": "1.5", "-0": "0", "1e-400": "1e-400" };
    for (const [written, seen] of [
      ...same.map((one) => [one, one]),
      ...Object.entries(simplified),
    ]) {
      const token = await tokenWith(`"n": ${written},"o":{"n":${written}},"l":[${written},"1.0"]`);
      expect(await send(token, ["n", "o.n", "o", "l", "n.rawJSON"], {})).toEqual([
        200,
        seen,
        seen,
        btoa(`{"n":${seen}}`),
        btoa(`[${seen},"1.0"]`),
        undefined,
      ]);
    }
  });

  test("with a long fraction is a valid expiry time", async () => {
    expect(await send(await tokenWith('"exp":4102444800.123456789'), [], {})).toEqual([200]);
  });

  test("matches a policy or a route by all its digits", async () => {
    const values = [ID, "1234567890123456800", "7", "*"];
    const allow = ["[id]", "[id][rawJSON]"].map((path) => ({ when: [claimIs(path, ...values)] }));
    const match = values.map((exact) => ({ headers: { "@request.auth.claims.id": { exact } } }));
    for (const [id, byPolicy, byRoute] of [
      [ID, 200, 200],
      [`${BigInt(ID) - 1n}`, 403, 404],
      ["7", 200, 200],
      [`[${ID}]`, 200, 200],
      [`"${ID}"`, 200, 200],
    ] as const) {
      const token = await tokenWith(`"id":${id}`);
      expect(await send(token, [], { allow })).toEqual([byPolicy]);
      expect(await send(token, [], { route: { match } })).toEqual([byRoute]);
    }
  });

  test("is exact in the record of a denial, and in the user that `explain` reads from it", async () => {
    const mesh = new LoginMesh(signer, { custom: [], allow: [{ when: [claimIs("[id]", "1")] }] });
    const token = await tokenWith(`"id":${ID}`);
    const { response } = await mesh.request(`authorization: Bearer ${token}\r\n`);
    const [decision = ""] = valuesIn(response, "x-ironmesh-decision");
    expect(JSON.stringify(mesh.mesh.client.decisions.find(decision)?.record)).toContain(ID);
    const user = userIn([["request.auth.claims[id]", ID]]);
    expect(JSON.stringify(user?.claims)).toBe(`{"id":${ID}}`);
    expect(() => structuredClone(user)).not.toThrow(); // a WebSocket's user moves between threads
  });
});
