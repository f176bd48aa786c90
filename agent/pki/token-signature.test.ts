// Compares signature checks with those of the `jose` package, and tests which use the thread pool.
import { expect, test } from "bun:test";
import { constants, generateKeyPairSync, type KeyObject, sign } from "node:crypto";
import { compactVerify, SignJWT } from "jose";
import { signatureVerifier, verifyToken } from "./token-signature.ts";

const rsa = generateKeyPairSync("rsa", { modulusLength: 2_048 });
const ed25519 = generateKeyPairSync("ed25519");
const ec = (namedCurve: string) => generateKeyPairSync("ec", { namedCurve });
const jwkOf = (key: KeyObject) => ({ ...key.export({ format: "jwk" }) });
const signed = (alg: string, key: KeyObject) =>
  new SignJWT({ sub: "alice" }).setProtectedHeader({ alg }).sign(key);
const loop = { waitFor: (work: Promise<boolean>) => work };

/** The token, and copies with another payload, signature or spelling. */
function variantsOf(token: string): string[] {
  const [header, payload, text = ""] = token.split(".");
  const bytes = [...Buffer.from(text, "base64url")];
  const signatures = [[0, ...bytes], [...bytes, 0], bytes.slice(1), bytes.map(() => 0), [1]];
  return [
    ...["", "A", "AA", "AAA"].map((suffix) => token + suffix),
    token.replace(/.$/, (last) => String.fromCharCode(last.charCodeAt(0) + 1)),
    `${header}.e30.${text}`,
    ...signatures.map(
      (other) => `${header}.${payload}.${Buffer.from(other).toString("base64url")}`,
    ),
  ];
}

test.each([
  ["RS256", true, rsa],
  ["RS384", true, rsa],
  ["RS512", true, rsa],
  ["PS256", true, rsa],
  ["PS384", true, rsa],
  ["PS512", true, rsa],
  ["ES256", true, ec("P-256")],
  ["ES384", false, ec("P-384")],
  ["ES512", false, ec("P-521")],
  ["EdDSA", true, ed25519],
  ["Ed25519", true, ed25519],
])("%s has the verdicts of jose (synchronous: %p)", async (algorithm, isSync, pair) => {
  const key = jwkOf(pair.publicKey);
  const verify = signatureVerifier(true, loop);
  const valid = await signed(algorithm, pair.privateKey);
  expect(await verify(valid, algorithm, key)).toBe(true);
  for (const token of variantsOf(valid)) {
    const expected = await compactVerify(token, pair.publicKey).then(Boolean, () => false);
    const verdict = verify(token, algorithm, key);
    expect([typeof verdict === "boolean", await verdict]).toEqual([isSync, expected]);
    expect(await verifyToken(token, algorithm, key)).toBe(expected);
  }
});

test.each([
  ["a short key", "RS256", generateKeyPairSync("rsa", { modulusLength: 1_024 }), {}],
  ["a short salt", "PS256", rsa, { padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: 20 }],
  ["another padding", "PS256", rsa, {}],
  ["another key type", "ES256", rsa, {}],
  ["DER encoding", "ES256", ec("P-256"), {}],
])("a signature with %s is invalid for %s", async (_, algorithm, pair, options) => {
  const signature = sign("sha256", Buffer.from("e30.e30"), { key: pair.privateKey, ...options });
  const key = jwkOf(pair.publicKey);
  const verify = signatureVerifier(true, loop);
  for (let i = 0; i < 2; i++)
    expect(await verify(`e30.e30.${signature.toString("base64url")}`, algorithm, key)).toBe(false);
});

test.each([
  ["modulus", { n: Buffer.alloc(1_024, 0xff).toString("base64url") }],
  ["exponent", { e: "f____w" }],
])("an RSA key with a large %s always uses the thread pool", async (_, members) => {
  const key = { ...jwkOf(rsa.publicKey), ...members };
  const verify = signatureVerifier(true, loop);
  await verify("e30.e30.AA", "RS256", key);
  expect(verify("e30.e30.AA", "RS256", key)).toBeInstanceOf(Promise);
});

test("a workload's check does not wait for another's backlog in the thread pool", async () => {
  const pair = ec("P-384");
  const [key, token] = [jwkOf(pair.publicKey), await signed("ES384", pair.privateKey)];
  const current = { workload: "" };
  const verify = signatureVerifier(true, { ...loop, scheduler: { current } }, 1);
  const order: string[] = [];
  const checks = [...Array(30).fill("shop"), "bank"].map(async (workload) => {
    current.workload = workload;
    expect(await verify(token, "ES384", key)).toBe(true);
    order.push(workload);
  });
  await Promise.all(checks);
  expect([order.indexOf("bank"), order.length]).toEqual([2, 31]);
});
