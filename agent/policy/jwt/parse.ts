// Parses a JWT (RFC 7519, JWS compact form) into its header and claims, without verifying it. See
// validate.ts. Error texts are Envoy's, because users search for them.
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { isTokenAlgorithm } from "#agent/api/security/jwks.ts";
import { type Claims, mayHaveInexactNumber, parseClaims } from "#agent/policy/end-user.ts";

export interface ParsedToken {
  readonly text: string;
  readonly algorithm: string;
  readonly keyId: string | undefined;
  /** As it was signed, in base64url. */
  readonly payload: string;
  /** The payload's text. */
  readonly json: string;
  /** Long numbers are rounded here. See exactClaims(). */
  readonly claims: Claims;
  readonly issuer: string | undefined;
  readonly audiences: readonly string[];
  /** Unix milliseconds. */
  readonly notBeforeMs: number;
  readonly expiresMs: number;
}

/** Longer tokens are rejected without parsing. */
export const TOKEN_CHARS_MAX = 32 * 1024;

const FORM = /^([A-Za-z0-9_-]+)\.([A-Za-z0-9_-]+)\.([A-Za-z0-9_-]+)$/;

/** Returns the parsed token, or the error text. */
export function readToken(text: string): ParsedToken | string {
  const [, head = "", payload = ""] =
    (text.length <= TOKEN_CHARS_MAX ? FORM.exec(text) : null) ?? [];
  if (head === "")
    return "Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections";
  const header = parsePart(head)?.value;
  if (header === undefined) return "Jwt header is an invalid JSON";
  const { alg: algorithm, kid, crit } = header;
  // No critical extension (RFC 7515 4.1.11) is supported.
  if (!isTokenAlgorithm(algorithm) || crit !== undefined)
    return "Jwt header [alg] is not supported";
  if (kid !== undefined && typeof kid !== "string") return "Jwt header [kid] field is not a string";
  const part = parsePart(payload);
  if (part === undefined) return "Jwt payload is an invalid JSON";
  const { json, value: claims } = part;
  const registered = readClaims(claims);
  if (typeof registered === "string") return registered;
  return { text, algorithm, keyId: kid || undefined, payload, json, claims, ...registered };
}

/** Returns the claims with exact numbers. It may parse them again, so verify the token first. */
export const exactClaims = ({ json, claims }: ParsedToken): Claims =>
  mayHaveInexactNumber(json) ? (parseClaims(json) as Claims) : claims;

const isText = (value: unknown): boolean => value === undefined || typeof value === "string";
const isTime = (value: unknown): boolean =>
  value === undefined || (typeof value === "number" && value >= 0);

/** RFC 7519 4.1. */
function readClaims(claims: Claims) {
  const { iss, sub, aud = [], exp, nbf } = claims;
  const audiences: readonly unknown[] = Array.isArray(aud) ? aud : [aud];
  const wrong = [
    ...(isText(iss) ? [] : ["iss"]),
    ...(isText(sub) ? [] : ["sub"]),
    ...(isTime(exp) ? [] : ["exp"]),
    ...(isTime(nbf) ? [] : ["nbf"]),
    ...(audiences.every((one) => typeof one === "string") ? [] : ["aud"]),
  ];
  if (wrong.length > 0) return `Jwt payload [${wrong[0]}] field is of a wrong type`;
  return {
    issuer: typeof iss === "string" ? iss : undefined,
    audiences: audiences.map(String),
    notBeforeMs: Number(nbf ?? 0) * 1_000,
    expiresMs: exp === undefined ? Number.POSITIVE_INFINITY : Number(exp) * 1_000,
  };
}

const decoder = new TextDecoder("utf-8", { fatal: true });

function parsePart(text: string): { json: string; value: Mapping } | undefined {
  try {
    const latin1 = atob(text.replaceAll("-", "+").replaceAll("_", "/"));
    const json = decoder.decode(Uint8Array.from(latin1, (c) => c.charCodeAt(0)));
    const value: unknown = JSON.parse(json);
    return isMapping(value) ? { json, value } : undefined;
  } catch {
    return undefined;
  }
}
