// Builds the headers that pass a verified token to the app (outputPayloadToHeader,
// outputClaimToHeaders), in Envoy's format.
import { bytesOf } from "../../base/bytes.ts";
import { type Claims, claimAt, isNumberClaim } from "../end-user.ts";
import type { TokenRule } from "../jwt-rules.ts";
import type { ParsedToken } from "./parse.ts";

type OutputField = readonly [lowerCaseName: string, value: string];

/** The size of a whole head. */
export const OUTPUT_BYTES_MAX = 60 * 1024;

export function outputOf(
  { claims, payload }: ParsedToken,
  rule: TokenRule,
): readonly OutputField[] {
  const { payloadHeader, claimHeaders = [] } = rule;
  const fields: OutputField[] = payloadHeader === undefined ? [] : [[payloadHeader, payload]];
  for (const { header, claim } of claimHeaders) {
    const value = textOf(findClaim(claims, claim));
    if (value !== "" && FIELD_VALUE.test(value)) fields.push([header, value]);
  }
  return fields;
}

/**
 * Finds the claim whose name was split at its dots. A dot means nesting, as in Envoy. If that finds
 * nothing, it may belong to a name: Auth0's `https://a.example/roles`, or Kubernetes' `kubernetes.io`.
 */
function findClaim(claims: unknown, parts: readonly string[]): unknown {
  if (parts.length === 0 || claims === undefined) return claims;
  for (let i = 1; i <= parts.length; i++) {
    const inner = claimAt(claims as Claims, [parts.slice(0, i).join(".")]);
    const found = findClaim(inner, parts.slice(i));
    if (found !== undefined) return found;
  }
  return undefined;
}

/** RFC 9110 5.5. Control characters would let a claim inject headers. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is kept out
const FIELD_VALUE = /^[^\x00-\x1f\x7f]+$/;

function textOf(claim: unknown): string {
  if (typeof claim === "string") return claim.trim().toWellFormed();
  if (isNumberClaim(claim) || typeof claim === "boolean") return JSON.stringify(claim);
  return typeof claim === "object" && claim !== null ? base64(JSON.stringify(claim)) : "";
}

const base64 = (text: string): string => btoa(String.fromCharCode(...bytesOf(text)));

/** Serialises the fields for the next hop, with non-ASCII text as UTF-8. */
export const fieldBytes = (fields: readonly OutputField[]): Uint8Array =>
  bytesOf(fields.map(([name, value]) => `${name}: ${value}\r\n`).join(""));
