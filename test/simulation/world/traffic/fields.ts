// The paths, headers and trailers of calls, in both versions of HTTP.
import { createPrivateKey, sign } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";
import type { Call } from "#test/simulation/world/calls.ts";
import { ED25519_PKCS8_PREFIX } from "#test/simulation/world/runtime/crypto.ts";

export const ISSUER = "id.example";
/** Ed25519's signatures are deterministic. */
const keyOf = (seed: string) =>
  createPrivateKey({
    format: "der",
    type: "pkcs8",
    key: Buffer.concat([ED25519_PKCS8_PREFIX, Buffer.alloc(32, seed)]),
  });
const [KEY, OTHER_KEY] = [keyOf("issuer"), keyOf("other")];
export const JWKS = JSON.stringify({ keys: [{ ...KEY.export({ format: "jwk" }), d: undefined }] });

/** docs/reference/policies.md#readings-of-a-request */
const ADMIN_PATHS = ["/admin", "/admin?a=1", "/admin/", "/Admin", "/a/../admin", "/%61dmin"];

export const pathOf = ({ id, behavior }: Call): string =>
  behavior === "admin" ? `${ADMIN_PATHS[id % ADMIN_PATHS.length]}` : "/web.Web/Echo";

function tokenOf({ id, behavior }: Call): string {
  const flaws = [{ exp: 1 }, { aud: "other" }, { iss: "other.example" }, undefined];
  const flaw = behavior === "invalid-token" ? flaws[id % flaws.length] : {};
  return signToken({ ...flaw }, flaw === undefined);
}

/** A valid token of the user `ann`, unless `claims` change that. */
export function signToken(claims: object, isForged = false): string {
  const signed = [{ alg: "EdDSA" }, { iss: ISSUER, aud: "web", sub: "ann", exp: 4e9, ...claims }]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  const signature = sign(null, Buffer.from(signed), isForged ? OTHER_KEY : KEY);
  return `${signed}.${signature.toString("base64url")}`;
}

/** Both the request and the response have them. */
export function headersOf({ id, behavior, flow }: Call): Record<string, string> {
  return {
    "x-call": `${id}`,
    "content-type": flow.client.protocol === "grpc" ? "application/grpc" : "text/plain",
    ...(behavior === "large-headers" && {
      "x-large": "".padEnd(id % 5 === 0 ? 0 : (id * 997) % 15_000, `${id}~`),
    }),
    ...(behavior === "trailers" && { trailer: "x-last" }),
  };
}

export const trailersOf = ({ id, behavior }: Call): Record<string, string> =>
  behavior === "trailers" ? { "x-last": `${id}` } : {};

export function requestHeadersOf(call: Call): Record<string, string> {
  const { behavior } = call;
  return {
    ...headersOf(call),
    ...(call.id % 4 === 0 && { "accept-encoding": "gzip" }),
    ...(behavior === "expect-continue" && { expect: "100-continue" }),
    ...(behavior === "forged-identity" && { "x-forwarded-client-cert": "URI=spiffe://a/sa/root" }),
    ...(behavior?.endsWith("token") && { authorization: `Bearer ${tokenOf(call)}` }),
    "x-session": `${call.flow.startMs}`,
    cookie: `a=1; session=${call.flow.startMs}`,
    te: "trailers",
  };
}

/** Returns the name of a header or trailer that did not arrive unchanged. */
export const findWrongField = (call: Call, fields: IncomingHttpHeaders): string | undefined =>
  Object.entries({ ...headersOf(call), ...trailersOf(call) }).find(
    ([name, value]) => name !== "trailer" && fields[name] !== value,
  )?.[0];
