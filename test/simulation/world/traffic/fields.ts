// The paths, headers and trailers of calls, in both versions of HTTP.
import { createHmac } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";
import type { Call } from "#test/simulation/world/calls.ts";

export const ISSUER = "id.example";
const KEY = Buffer.alloc(32, "simulation");
export const JWKS = JSON.stringify({
  keys: [{ kty: "oct", alg: "HS256", k: KEY.toString("base64url") }],
});

/** docs/tasks/policies.md#paths-hosts-and-headers */
const ADMIN_PATHS = ["/admin", "/admin?a=1", "/admin/", "/Admin", "/a/../admin", "/%61dmin"];

export const pathOf = ({ id, behavior }: Call): string =>
  behavior === "admin" ? `${ADMIN_PATHS[id % ADMIN_PATHS.length]}` : "/web.Web/Echo";

function tokenOf({ id, behavior }: Call): string {
  const flaws = [{ exp: 1 }, { aud: "other" }, { iss: "other.example" }, undefined];
  const flaw = behavior === "invalid-token" ? flaws[id % flaws.length] : {};
  const signed = [{ alg: "HS256" }, { iss: ISSUER, aud: "web", sub: "ann", exp: 4e9, ...flaw }]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  const hmac = createHmac("sha256", flaw === undefined ? "another key" : KEY);
  return `${signed}.${hmac.update(signed).digest("base64url")}`;
}

/** Both the request and the response have them. */
export function headersOf({ id, behavior, flow }: Call): Record<string, string> {
  return {
    "x-call": `${id}`,
    "content-type": flow.client.protocol === "grpc" ? "application/grpc" : "text/plain",
    ...(behavior === "large-headers" && { "x-large": "".padEnd((id * 997) % 15_000, `${id}~`) }),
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
    te: "trailers",
  };
}

/** Returns the name of a header or trailer that did not arrive unchanged. */
export const findWrongField = (call: Call, fields: IncomingHttpHeaders): string | undefined =>
  Object.entries({ ...headersOf(call), ...trailersOf(call) }).find(
    ([name, value]) => name !== "trailer" && fields[name] !== value,
  )?.[0];
