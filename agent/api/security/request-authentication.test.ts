// Tests validation of JWT rules and of claim conditions.
import { expect, test } from "bun:test";
import { checkResource } from "#agent/api/parse-resource.ts";

const RSA = { kty: "RSA", kid: "a", n: "AQAB", e: "AQAB" };
const keySet = (...keys: object[]): string => JSON.stringify({ keys });
const ISSUER = "https://login.example.com";

/** Returns paths and reasons, without the `spec.jwtRules` prefix. */
const problemsOf = (...jwtRules: object[]): string[] =>
  checkResource({
    apiVersion: "security.istio.io/v1",
    kind: "RequestAuthentication",
    metadata: { name: "users" },
    spec: { jwtRules },
  }).problems.map(({ path, reason }) => `${path.replace("spec.jwtRules", "")} ${reason}`);

test("every field of a JWT rule is accepted", () => {
  const rule = {
    issuer: ISSUER,
    audiences: ["orders"],
    jwks: keySet(RSA),
    fromHeaders: [{ name: "x-jwt", prefix: "Token " }, { name: "X-Other" }],
    fromParams: ["token"],
    fromCookies: ["session"],
    outputPayloadToHeader: "x-payload",
    forwardOriginalToken: true,
    outputClaimToHeaders: [{ header: "x-user", claim: "sub" }],
    timeout: "2s",
    spaceDelimitedClaims: ["roles"],
  };
  expect(problemsOf(rule, { issuer: ISSUER }, { jwksUri: `${ISSUER}/keys` })).toEqual([]);
  expect(problemsOf({ issuer: "a@b", jwks_uri: "http://keys.default:8080/jwks" })).toEqual([]);
});

test("a JWT rule without a key source is rejected with advice", () => {
  expect(problemsOf({})).toEqual(["[0] must have an issuer, jwks or jwksUri"]);
  expect(problemsOf({ issuer: "testing@secure.istio.io" })).toEqual([
    "[0].issuer is not a URL, so its keys cannot be discovered: add jwks or jwksUri",
  ]);
  expect(problemsOf({ issuer: ISSUER, jwks: keySet(RSA), jwksUri: ISSUER })).toEqual([
    "[0] must have only one of jwks and jwksUri",
  ]);
});

test("key sets with secrets, or without a key that verifies, are refused", () => {
  const reasons = (jwks: string) => problemsOf({ issuer: ISSUER, jwks }).join();
  expect(reasons("{")).toContain('[0].jwks must be a JSON Web Key Set: {"keys": [...]}');
  expect(reasons(keySet(RSA, { kty: "oct", k: "c2VjcmV0" }))).toContain(
    "has a private or symmetric key as keys[1]",
  );
  expect(reasons(keySet({ ...RSA, d: "AQAB" }))).toContain(
    "has a private or symmetric key as keys[0]",
  );
  expect(reasons(keySet({ ...RSA, use: "enc" }))).toContain("has no key that verifies signatures");
});

test("URLs of keys are http or https, and hold no password", () => {
  const reasons = (jwksUri: string) => problemsOf({ jwksUri }).join();
  expect(reasons("file:///etc/passwd")).toContain("must be a URL with http:// or https://");
  expect(reasons("keys")).toContain("must be a URL with http:// or https://");
  expect(reasons("https://me:secret@login.example.com")).toContain("must not contain a user");
});

test("claims cannot be written to framing or identity headers, or twice to one header", () => {
  const to = (...headers: string[]) =>
    problemsOf({
      issuer: ISSUER,
      outputClaimToHeaders: headers.map((header) => ({ header, claim: "sub" })),
    }).join();
  expect(to("Host")).toContain("[0].outputClaimToHeaders[0].header cannot hold claims");
  expect(to("x-forwarded-client-cert")).toContain("cannot hold claims");
  expect(to("x-user", "X-User")).toContain(
    "outputClaimToHeaders[1].header is already the header of",
  );
  expect(problemsOf({ issuer: ISSUER, outputPayloadToHeader: "te" }).join()).toContain("cannot");
});

test("conditions select claims by name, including nested claims", () => {
  const of = (key: string) =>
    checkResource({
      apiVersion: "security.istio.io/v1",
      kind: "AuthorizationPolicy",
      metadata: { name: "users" },
      spec: { rules: [{ when: [{ key, values: ["a/b"] }] }] },
    }).problems.map(({ reason }) => reason);
  for (const name of ["principal", "audiences", "presenter", "claims[sub]", "claims[a.b][c]"])
    expect(of(`request.auth.${name}`)).toEqual([]);
  for (const name of ["claims", "claims[]", "claims[a", "claims[a]b", "claims[a][]", "subject"])
    expect(of(`request.auth.${name}`).join()).toContain("request.auth.claims[NAME]");
});
