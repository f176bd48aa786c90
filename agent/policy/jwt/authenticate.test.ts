// Tests JWT authentication: token locations, verification, caching, key rotation and output
// headers.
import { beforeAll, beforeEach, describe, expect, test } from "bun:test";
import { exportJWK, generateKeyPair, type JWK, SignJWT } from "jose";
import type { RequestAuthenticationSpec } from "#agent/api/security/request-authentication.ts";
import { signatureVerifier, tokenDigest } from "#agent/pki/token-signature.ts";
import { compileTokenRules } from "#agent/policy/compile/workloads/request-authentication.ts";
import { HEAD_LIMITS, RequestHead } from "#agent/protocol/http1/head.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { Authenticator } from "./authenticate.ts";
import { JwksCache } from "./jwks-cache.ts";
import { JwtVerifier } from "./verifier.ts";

const ISSUER = "https://id.example.com";
const NOW_MS = 1_800_000_000_000;
const NOW = NOW_MS / 1_000;

type Algorithm = "RS256" | "PS384" | "ES256" | "ES512" | "EdDSA";
interface Signer {
  readonly privateKey: CryptoKey;
  readonly jwk: JWK;
}
const signers = new Map<string, Signer>();

async function newSigner(algorithm: Algorithm, kid: string): Promise<Signer> {
  const { privateKey, publicKey } = await generateKeyPair(algorithm, { extractable: true });
  const jwk = { ...(await exportJWK(publicKey)), kid, alg: algorithm };
  return { privateKey: privateKey as CryptoKey, jwk };
}

beforeAll(async () => {
  for (const algorithm of ["RS256", "PS384", "ES256", "ES512", "EdDSA"] as const)
    signers.set(algorithm, await newSigner(algorithm, algorithm));
  signers.set("other", await newSigner("ES256", "other"));
});
const signer = (name: string): Signer => signers.get(name) as Signer;
const keySet = (...names: string[]): string =>
  JSON.stringify({ keys: names.map((name) => signer(name).jwk) });

const sign = (claims: object, by = "ES256", header: object = {}): Promise<string> =>
  new SignJWT({ iss: ISSUER, sub: "alice", exp: NOW + 600, ...claims })
    .setProtectedHeader({ alg: signer(by).jwk.alg ?? "", kid: signer(by).jwk.kid ?? "", ...header })
    .sign(signer(by).privateKey);

let verified: number;
let evaluations: number;
let wanted: string[];
let nowMs: number;
let jwksCache: JwksCache;
let clock: VirtualClock;
let verifier: JwtVerifier;
beforeEach(() => {
  [verified, evaluations, wanted, nowMs] = [0, 0, [], NOW_MS];
  jwksCache = new JwksCache((url) => wanted.push(url));
  clock = new VirtualClock();
  const verify = signatureVerifier(true, { waitFor: (work) => work });
  verifier = new JwtVerifier({
    timers: clock,
    digest: tokenDigest,
    keys: jwksCache,
    wallMs: () => nowMs,
    verify: (...results) => {
      verified++;
      return verify(...results);
    },
    onVerifying: () => void evaluations++,
    bug: (error) => {
      throw error;
    },
  });
});

type JwtRule = NonNullable<RequestAuthenticationSpec["jwtRules"]>[number];
const checker = (...jwtRules: JwtRule[]): Authenticator =>
  new Authenticator(
    compileTokenRules(
      [{ name: "a", namespace: "default", labels: {}, title: "", spec: { jwtRules } }],
      { namespace: "default", labels: {} },
      "istio-system",
    ),
    verifier,
  );

function headOf(fields: string, target = "/"): RequestHead {
  const head = new RequestHead();
  const bytes = new TextEncoder().encode(`GET ${target} HTTP/1.1\r\nhost: a\r\n${fields}\r\n`);
  expect(readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS)).toBe(bytes.length);
  return head;
}
const bearer = (token: string): string => `authorization: Bearer ${token}\r\n`;

/** Returns the user, the rejection, or undefined. Waits for verification as the data path does. */
async function authenticate(
  of: Authenticator,
  fields: string,
  target = "/",
): Promise<string | undefined> {
  let found = of.check(headOf(fields, target), nowMs);
  if (found?.is === "paused") {
    const [wait, held] = [found, of.verifications];
    await new Promise<void>((resolve) => wait.start(resolve));
    found = of.check(headOf(fields, target), nowMs, held);
  }
  if (found === undefined) return undefined;
  if (found.is === "verified") return String(found.user.claims["sub"]);
  return found.is === "refused" ? `${found.status} ${found.reason}` : found.is;
}

describe("a token", () => {
  test.each(["RS256", "PS384", "ES256", "ES512", "EdDSA"])(
    "signed with %s identifies its user",
    async (by) => {
      const of = checker({
        issuer: ISSUER,
        jwks: keySet("RS256", "PS384", "ES256", "ES512", "EdDSA"),
      });
      expect(await authenticate(of, bearer(await sign({ sub: by }, by)))).toBe(by);
    },
  );

  test("that matches no inline key is rejected without a pause", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    expect(of.check(headOf(bearer(await sign({}, "other"))), nowMs)?.is).toBe("refused");
    expect([verified, evaluations]).toEqual([0, 0]);
  });

  test("pauses its request and makes the loop yield only until its key is imported", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    await authenticate(of, bearer(await sign({})));
    expect(of.check(headOf(bearer(await sign({ sub: "bob" }))), nowMs)?.is).toBe("verified");
    expect([verified, evaluations]).toEqual([2, 1]);
  });

  test("from the cache has its own claims, also after its head is overwritten", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const tokens = [await sign({ sub: "Jörg", scope: "a  b" }), await sign({ sub: "bob" })];
    for (const token of tokens) await authenticate(of, bearer(token));
    const users = tokens.map((token) => {
      const head = headOf(bearer(token));
      const found = of.check(head, nowMs);
      head.bytes.fill(0);
      return found?.is === "verified" ? found.user.claims : undefined;
    });
    expect(users).toMatchObject([{ sub: "Jörg", scope: ["a", "b"] }, { sub: "bob" }]);
    expect(verified).toBe(2);
  });

  test("from the cache keeps its rule, and does not pass other rules", async () => {
    const rule = { issuer: ISSUER, jwks: keySet("ES256"), audiences: ["x"] };
    const of = checker(rule, { ...rule, audiences: ["y"], forwardOriginalToken: true });
    const token = bearer(await sign({ aud: "y" }));
    await authenticate(of, token);
    const head = headOf(token);
    expect([of.check(head, nowMs)?.is, head.dropped[1], verified]).toEqual(["verified", 0, 1]);
    expect(await authenticate(checker(rule), token)).toStartWith("403");
  });

  test("reuses its decoded claims if they fit into the cache, which empties every 30 s", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const isReused = async (): Promise<boolean> => {
      const token = bearer(await sign({ jti: crypto.randomUUID(), long: "x".repeat(22_000) }));
      await authenticate(of, token);
      const read = () => {
        const found = of.check(headOf(token), nowMs);
        return found?.is === "verified" ? found.user : {};
      };
      return Object.is(read(), read());
    };
    expect(await isReused()).toBe(true);
    for (let i = 0; i < 70; i++) await isReused();
    expect(await isReused()).toBe(false);
    clock.pass(31_000);
    expect(await isReused()).toBe(true);
  });

  test("stays cached while tokens arrive, and is released after an idle minute", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = bearer(await sign({}));
    const counts = [];
    for (const idleMs of [0, 29_000, 29_000, 29_000, 61_000, 61_000]) {
      clock.pass(idleMs);
      expect(await authenticate(of, token)).toBe("alice");
      counts.push(verified);
    }
    expect(counts).toEqual([1, 1, 1, 1, 2, 3]);
  });

  test("is verified once, then cached by its full text", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = await sign({});
    for (let i = 0; i < 3; i++) expect(await authenticate(of, bearer(token))).toBe("alice");
    expect(verified).toBe(1);
    expect(of.check(headOf(bearer(token)), nowMs)?.is).toBe("verified");
    const [head = "", payload = "", signature = ""] = token.split(".");
    const forged = btoa(atob(payload).replace("alice", "admin")).replace(/=+$/, "");
    expect(await authenticate(of, bearer(`${head}.${forged}.${signature}`))).toBe(
      "401 Jwt verification fails",
    );
    expect(await authenticate(of, bearer(`${head}.${forged}.${signature}`))).toBe(
      "401 Jwt verification fails",
    );
    expect(verified).toBe(2);
  });

  test("is verified once for many concurrent requests", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = bearer(await sign({}));
    const all = await Promise.all(Array.from({ length: 20 }, () => authenticate(of, token)));
    expect([new Set(all), verified]).toEqual([new Set(["alice"]), 1]);
  });

  test("stays valid until it expires, plus a minute of clock skew", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = bearer(await sign({ exp: NOW + 10 }));
    expect(await authenticate(of, token)).toBe("alice");
    nowMs += 69_000;
    expect(await authenticate(of, token)).toBe("alice");
    nowMs += 2_000;
    expect(await authenticate(of, token)).toBe("401 Jwt is expired");
    expect(verified).toBe(1);
  });

  test("is accepted again when a clock that was ahead is corrected", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = bearer(await sign({}));
    nowMs += 86_400_000;
    expect(await authenticate(of, token)).toBe("401 Jwt is expired");
    nowMs -= 86_400_000;
    expect(await authenticate(of, token)).toBe("alice");
  });

  test("is rejected before its nbf and accepted afterwards", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = bearer(await sign({ nbf: NOW + 100 }));
    expect(await authenticate(of, token)).toBe("401 Jwt not yet valid");
    nowMs += 41_000;
    expect(await authenticate(of, token)).toBe("alice");
  });
});

describe("rejected without a signature check", () => {
  const unsigned = (header: object, claims: object = { iss: ISSUER, sub: "alice" }): string =>
    [header, claims].map((part) => btoa(JSON.stringify(part)).replace(/=+$/, "")).join(".");

  test("alg none, HMAC and critical extensions", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("RS256", "ES256") });
    const refused = "401 Jwt header [alg] is not supported";
    for (const header of [
      { alg: "none" },
      { alg: "None" },
      { alg: "HS256" },
      {},
      { alg: "constructor" },
      { alg: "ES256", crit: ["b64"], b64: false },
    ])
      expect(await authenticate(of, bearer(`${unsigned(header)}.AAAA`))).toBe(refused);
    expect(await authenticate(of, bearer(`${unsigned({ alg: "none" })}.`))).toStartWith(
      "401 Jwt is not in",
    );
    expect(verified).toBe(0);
  });

  test("a key of another family, or for another algorithm", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("RS256") });
    const missing = "401 Jwks doesn't have key to match kid or alg from Jwt";
    expect(await authenticate(of, bearer(await sign({}, "ES256", { kid: "RS256" })))).toBe(missing);
    expect(await authenticate(of, bearer(`${unsigned({ alg: "PS256", kid: "RS256" })}.AAAA`))).toBe(
      missing,
    );
    expect(verified).toBe(0);
  });

  test("malformed tokens, unknown issuers and wrong audiences", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256"), audiences: ["https://orders/"] });
    const form =
      "401 Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections";
    for (const text of ["opaque", "a.b", "a.b.c.d", "a.b.ä", "a.b.c, Bearer d.e.f"])
      expect([text, await authenticate(of, bearer(text))]).toEqual([text, form]);
    expect(await authenticate(of, bearer("e30.e30.e30"))).toBe(
      "401 Jwt header [alg] is not supported",
    );
    expect(await authenticate(of, bearer("a.b.c"))).toBe("401 Jwt header is an invalid JSON");
    expect(await authenticate(of, bearer(await sign({ iss: "https://evil" })))).toBe(
      "401 Jwt issuer is not configured",
    );
    for (const aud of [undefined, "cart", ["cart", "orders2"]])
      expect(await authenticate(of, bearer(await sign({ aud })))).toBe(
        "403 Audiences in Jwt are not allowed",
      );
    expect(verified).toBe(0);
    expect(await authenticate(of, bearer(await sign({ aud: ["cart", "orders"] })))).toBe("alice");
  });
});

describe("places", () => {
  test("a request without a token passes, also with other credentials", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    for (const fields of ["", "authorization: Basic YTpi\r\n", "authorization: Bearer\r\n"])
      expect(await authenticate(of, fields)).toBeUndefined();
    expect(await authenticate(of, "", "/?a=1&access_token=")).toBeUndefined();
  });

  test("the Bearer scheme is case-insensitive and may be followed by several spaces", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = await sign({});
    expect(await authenticate(of, `Authorization: bearer   ${token}\r\n`)).toBe("alice");
    expect(await authenticate(of, "authorization: BEARER forged\r\n")).toStartWith("401");
  });

  test("a token is found after other credentials and after any kind of whitespace", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = await sign({});
    const behind = (text: string, one = "forged") =>
      authenticate(of, `authorization: ${text}${one}\r\n`);
    expect(await behind("Basic YTpi, Bearer ", token)).toBe("alice");
    for (const text of ["Basic YTpi, Bearer ", "Bearer\t", "Bearer\u00a0", "Bearer \t "])
      expect([text, await behind(text)]).toEqual([text, expect.stringMatching(/^401/)]);
    expect(await behind(`Bearer ${token}, Bearer `)).toStartWith("401");
  });

  test("a token in the query is found under any encoding of the parameter's name", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = await sign({});
    expect(await authenticate(of, "", `/?a=1&access_token=${token}`)).toBe("alice");
    expect(await authenticate(of, "", `/?access%5ftoken=${token.replaceAll(".", "%2E")}&b`)).toBe(
      "alice",
    );
    const forms = ["%61ccess_token", "access.token", "access+token", "+access[token"];
    for (const name of [...forms, "access_token%00x", "a=1;access_token", "access_token=;b"])
      expect([name, await authenticate(of, "", `/?${name}=forged`)]).toEqual([
        name,
        expect.stringMatching(/^401/),
      ]);
    expect(
      await authenticate(of, "", "/?a=1.5&access-token=forged&accesstoken=forged"),
    ).toBeUndefined();
  });

  test("named headers, parameters and cookies replace the default locations", async () => {
    const of = checker({
      issuer: ISSUER,
      jwks: keySet("ES256"),
      fromHeaders: [{ name: "X-Jwt", prefix: "Token " }, { name: "x-raw" }],
      fromParams: ["t"],
      fromCookies: ["session", "my_session"],
    });
    const token = await sign({});
    expect(await authenticate(of, bearer(token))).toBeUndefined();
    expect(await authenticate(of, `x-jwt: Token ${token}\r\n`)).toBe("alice");
    expect(await authenticate(of, `x-raw: ${token}\r\n`)).toBe("alice");
    expect(await authenticate(of, "", `/?t=${token}`)).toBe("alice");
    expect(await authenticate(of, `cookie: a=b; session="${token}"\r\n`)).toBe("alice");
    expect(await authenticate(of, "cookie: a=b\r\ncookie: session=forged\r\n")).toStartWith("401");
    expect(await authenticate(of, "cookie: a=b; my.session=forged\r\n")).toStartWith("401");
  });

  test("one bad token fails the request, regardless of a good token's position", async () => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256") });
    const token = await sign({});
    const forged = await sign({ sub: "admin" }, "other", { kid: "ES256" });
    expect(await authenticate(of, bearer(token) + bearer(forged))).toBe(
      "401 Jwt verification fails",
    );
    expect(await authenticate(of, bearer(forged) + bearer(token))).toBe(
      "401 Jwt verification fails",
    );
    expect(await authenticate(of, bearer(token), `/?access_token=${forged}`)).toStartWith("401");
    expect(await authenticate(of, bearer(token), `/?access_token=${token}`)).toBe("alice");
    expect(await authenticate(of, bearer(token).repeat(9))).toBe(
      "401 more than 8 tokens in one request",
    );
  });
});

describe("several rules", () => {
  test("a token must satisfy one rule of its issuer, and the first issuer in order identifies the user", async () => {
    const of = checker(
      { issuer: "b", jwks: keySet("other") },
      { issuer: "a", jwks: keySet("ES256"), audiences: ["x"] },
      { issuer: "a", jwks: keySet("ES256"), audiences: ["y"], fromHeaders: [{ name: "x-jwt" }] },
    );
    expect(await authenticate(of, bearer(await sign({ iss: "b" }, "other")))).toBe("alice");
    expect(await authenticate(of, bearer(await sign({ iss: "b" })))).toStartWith("401");
    expect(await authenticate(of, bearer(await sign({ iss: "a", aud: "y" })))).toStartWith("403");
    const bob = await sign({ iss: "b", sub: "bob" }, "other");
    const ann = await sign({ iss: "a", sub: "ann", aud: "y" });
    expect(await authenticate(of, `${bearer(bob)}x-jwt: ${ann}\r\n`)).toBe("ann");
  });

  test("a rule without an issuer accepts any token that its keys signed", async () => {
    const of = checker({ jwks: keySet("ES256") });
    expect(await authenticate(of, bearer(await sign({ iss: "anybody" })))).toBe("alice");
    expect(await authenticate(of, bearer(await sign({ iss: undefined })))).toBe("alice");
  });
});

describe("keys of an issuer", () => {
  const URL = `${ISSUER}/.well-known/openid-configuration`;
  const publishKeys = (...names: string[]) =>
    jwksCache.update([{ url: URL, keys: names.map((name) => ({ ...signer(name).jwk })) }]);

  test("a token waits for the first keys, and for a refresh if its key is missing", async () => {
    const of = checker({ issuer: ISSUER });
    const first = authenticate(of, bearer(await sign({})));
    expect(wanted).toEqual([URL]);
    publishKeys("ES256");
    expect(await first).toBe("alice");
    const rotated = authenticate(of, bearer(await sign({}, "other")));
    await Promise.resolve();
    expect(wanted).toEqual([URL, URL]);
    publishKeys("ES256", "other");
    expect(await rotated).toBe("alice");
  });

  test("a token is rejected while the issuer is unreachable, and passes once keys arrive", async () => {
    const of = checker({ issuer: ISSUER });
    const token = bearer(await sign({}));
    const refused = authenticate(of, token);
    jwksCache.update([{ url: URL, keys: undefined }]);
    expect(await refused).toBe("401 Jwks remote fetch is failed");
    publishKeys("ES256");
    expect(await authenticate(of, token)).toBe("alice");
  });

  test("removing a key invalidates its cached tokens, and adding a key keeps them", async () => {
    const of = checker({ issuer: ISSUER });
    publishKeys("ES256");
    const token = bearer(await sign({}));
    expect(await authenticate(of, token)).toBe("alice");
    publishKeys("ES256", "RS256");
    expect([await authenticate(of, token), verified]).toEqual(["alice", 1]);
    publishKeys("RS256");
    const after = authenticate(of, token);
    publishKeys("RS256");
    expect(await after).toBe("401 Jwks doesn't have key to match kid or alg from Jwt");
  });

  test("a caller with many bogus tokens does not block verification for others", async () => {
    const of = checker({ issuer: ISSUER });
    publishKeys("ES256");
    const bogus = await Promise.all(
      Array.from({ length: 1_100 }, (_, i) => sign({}, "ES256", { kid: `${i}` })),
    );
    const results = bogus.map(
      (token) => of.check(headOf(bearer(token)), nowMs, undefined, "greedy")?.is,
    );
    expect([results[500], results.at(-1)]).toEqual(["paused", "too_many"]);
    expect(await authenticate(of, bearer(await sign({})))).toBe("alice");
  });

  test("a key or token without a kid matches any key of its type", async () => {
    const { kid: _, ...nameless } = signer("ES256").jwk;
    const jwks = JSON.stringify({ keys: [signer("other").jwk, nameless] });
    expect(await authenticate(checker({ issuer: ISSUER, jwks }), bearer(await sign({})))).toBe(
      "alice",
    );
    const plain = await sign({}, "other", { kid: undefined });
    expect(await authenticate(checker({ issuer: ISSUER, jwks }), bearer(plain))).toBe("alice");
  });
});

describe("headers for the app", () => {
  const outputOf = async (rule: JwtRule, claims: object) => {
    const of = checker({ issuer: ISSUER, jwks: keySet("ES256"), ...rule });
    const token = bearer(await sign(claims));
    await authenticate(of, token);
    const found = of.check(headOf(token), nowMs);
    return found?.is === "verified" ? new TextDecoder().decode(found.output) : found?.is;
  };

  test("claims are written as text, lists and objects as base64, and values with line breaks are omitted", async () => {
    const names = ["sub", "level", "admin", "groups", "address.city", "evil", "none", "name"];
    const outputClaimToHeaders = names.map((claim) => ({ header: `X-${claim.at(0)}`, claim }));
    const claims = {
      level: 7,
      admin: true,
      groups: ["a"],
      address: { city: "Bonn" },
      name: "Jörg",
    };
    expect(await outputOf({ outputClaimToHeaders }, { ...claims, evil: "a\r\nx-s: root" })).toBe(
      `x-s: alice\r\nx-l: 7\r\nx-a: true\r\nx-g: ${btoa('["a"]')}\r\nx-a: Bonn\r\nx-n: Jörg\r\n`,
    );
  });

  test("one cached token gets the headers of each workload's own rule", async () => {
    const token = bearer(await sign({}));
    for (const header of ["x-a", "x-b"]) {
      const of = checker({
        jwks: keySet("ES256"),
        outputClaimToHeaders: [{ header, claim: "sub" }],
      });
      await authenticate(of, token);
      const found = of.check(headOf(token), nowMs);
      expect(found?.is === "verified" && new TextDecoder().decode(found.output)).toBe(
        `${header}: alice\r\n`,
      );
    }
  });

  test("the payload is passed as signed, and an oversized one is rejected", async () => {
    const output = await outputOf({ outputPayloadToHeader: "x-jwt" }, {});
    expect(JSON.parse(atob(output?.slice("x-jwt: ".length).trim() ?? ""))).toMatchObject({
      sub: "alice",
    });
    const long = { a: "x".repeat(22_000) };
    expect(await outputOf({ outputPayloadToHeader: "x-jwt" }, long)).toStartWith("x-jwt: ");
    const outputClaimToHeaders = ["x-a", "x-b", "x-c"].map((header) => ({ header, claim: "a" }));
    expect(await outputOf({ outputClaimToHeaders }, long)).toBe("refused");
  });
});
