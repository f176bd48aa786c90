// Parses a JWT (RFC 7519, JWS compact form) into its header and claims, without verifying it. See
// validate.ts. Error texts are Envoy's, because users search for them.
import { isMapping } from "#agent/api/schema/document.ts";
import { isTokenAlgorithm } from "#agent/api/security/jwks.ts";
import type { Claims } from "#agent/policy/end-user.ts";

export interface TokenPayload {
  /** As it was signed, in base64url. */
  readonly payload: string;
  /** The payload's text. */
  readonly json: string;
  /** Long numbers are rounded here. See buildContent(). */
  readonly claims: Claims;
}

export interface ParsedToken extends TokenPayload {
  readonly text: string;
  readonly algorithm: string;
  readonly keyId: string | undefined;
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
  const header = readPayload(head)?.claims;
  if (header === undefined) return "Jwt header is an invalid JSON";
  const { alg: algorithm, kid, crit } = header;
  // No critical extension (RFC 7515 4.1.11) is supported.
  if (!isTokenAlgorithm(algorithm) || crit !== undefined)
    return "Jwt header [alg] is not supported";
  if (kid !== undefined && typeof kid !== "string") return "Jwt header [kid] field is not a string";
  return readClaims(text, algorithm, kid || undefined, payload);
}

/** RFC 7519 4.1. */
function readClaims(
  text: string,
  algorithm: string,
  keyId: string | undefined,
  payload: string,
): ParsedToken | string {
  const part = readPayload(payload);
  if (part === undefined) return "Jwt payload is an invalid JSON";
  const { json, claims } = part;
  const { iss: issuer, sub, aud = [], exp = Number.POSITIVE_INFINITY, nbf = 0 } = claims;
  const audiences: readonly unknown[] = Array.isArray(aud) ? aud : [aud];
  if (issuer !== undefined && !isText(issuer)) return wrongType("iss");
  if (sub !== undefined && !isText(sub)) return wrongType("sub");
  if (!isTime(exp)) return wrongType("exp");
  if (!isTime(nbf)) return wrongType("nbf");
  if (!audiences.every(isText)) return wrongType("aud");
  return {
    text,
    algorithm,
    keyId,
    payload,
    json,
    claims,
    issuer,
    audiences,
    notBeforeMs: nbf * 1_000,
    expiresMs: exp * 1_000,
  };
}

const isText = (value: unknown): value is string => typeof value === "string";
const isTime = (value: unknown): value is number => typeof value === "number" && value >= 0;
const wrongType = (claim: string): string => `Jwt payload [${claim}] field is of a wrong type`;

const decoder = new TextDecoder("utf-8", { fatal: true });
const BASE64URL = { alphabet: "base64url" } as const;
let decoded: Uint8Array | undefined;

/**
 * Decodes a token's payload, or its header, which has the same encoding. Returns undefined unless
 * it is a JSON object in valid UTF-8.
 */
export function readPayload(payload: string): TokenPayload | undefined {
  decoded ??= new Uint8Array(TOKEN_CHARS_MAX);
  try {
    const { written } = decoded.setFromBase64(payload, BASE64URL);
    const json = decoder.decode(decoded.subarray(0, written));
    const claims: unknown = JSON.parse(json);
    return isMapping(claims) ? { payload, json, claims } : undefined;
  } catch {
    return undefined;
  }
}
