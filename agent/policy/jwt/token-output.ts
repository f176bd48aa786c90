// Builds the headers that pass a verified token to the app (outputPayloadToHeader,
// outputClaimToHeaders), in Envoy's format.
import { isMapping } from "#agent/api/schema/document.ts";
import { bytesOf } from "#agent/base/bytes.ts";
import { isNumberClaim } from "#agent/policy/end-user.ts";
import type { ClaimOutput } from "#agent/policy/jwt-rules.ts";
import type { TokenPayload } from "./parse.ts";

type OutputField = readonly [lowerCaseName: string, value: string];

/** The size of a whole head. */
export const OUTPUT_BYTES_MAX = 60 * 1024;

export function outputOf(
  { claims, payload }: Omit<TokenPayload, "json">,
  rule: ClaimOutput,
): readonly OutputField[] {
  const { payloadHeader, claimHeaders = [] } = rule;
  const fields: OutputField[] = payloadHeader === undefined ? [] : [[payloadHeader, payload]];
  for (const { header, claim } of claimHeaders) {
    const value = textOf(findClaim(claims, claim.join(".")));
    if (value !== "" && !UNSAFE_VALUE.test(value)) fields.push([header, value]);
  }
  return fields;
}

/**
 * Finds the claim with a dotted name. A dot means nesting, as in Envoy. If that finds nothing, it
 * may belong to a name: Auth0's `https://a.example/roles`, or Kubernetes' `kubernetes.io`. The
 * search goes by the token's members, so its cost is linear in the token's size.
 */
export function findClaim(claims: unknown, name: string): unknown {
  if (!isMapping(claims)) return undefined;
  if (!name.includes(".")) return Object.hasOwn(claims, name) ? claims[name] : undefined;
  const keys = Object.keys(claims).filter(
    (key) => (name[key.length] ?? ".") === "." && name.startsWith(key),
  );
  for (const key of keys.sort((a, b) => a.length - b.length)) {
    const found = key === name ? claims[key] : findClaim(claims[key], name.slice(key.length + 1));
    if (found !== undefined) return found;
  }
  return undefined;
}

/**
 * Control characters would let a claim inject headers. Recipients strip outer white space (RFC 9110 5.5),
 * and UTF-8 has no lone surrogates, so either would give two users one name.
 */
const UNSAFE_VALUE = /[\p{Cc}\p{Cs}]|^\s|\s$/u;

function textOf(claim: unknown): string {
  if (typeof claim === "string") return claim;
  if (isNumberClaim(claim) || typeof claim === "boolean") return JSON.stringify(claim);
  return typeof claim === "object" && claim !== null ? base64(JSON.stringify(claim)) : "";
}

const base64 = (text: string): string => bytesOf(text).toBase64();

/** Serialises the fields for the next hop, with non-ASCII text as UTF-8. */
export const fieldBytes = (fields: readonly OutputField[]): Uint8Array =>
  bytesOf(fields.map(([name, value]) => `${name}: ${value}\r\n`).join(""));
