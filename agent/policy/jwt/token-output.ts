// Builds the headers that pass a verified token to the app (outputPayloadToHeader,
// outputClaimToHeaders), in Envoy's format.
import { bytesOf } from "../../base/bytes.ts";
import { claimAt } from "../end-user.ts";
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
    const value = textOf(claimAt(claims, claim));
    if (value !== "" && FIELD_VALUE.test(value)) fields.push([header, value]);
  }
  return fields;
}

/** RFC 9110 5.5. Control characters would let a claim inject headers. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is kept out
const FIELD_VALUE = /^[^\x00-\x1f\x7f]+$/;

function textOf(claim: unknown): string {
  if (typeof claim === "string") return claim.trim().toWellFormed();
  if (typeof claim === "number" || typeof claim === "boolean") return String(claim);
  return typeof claim === "object" && claim !== null ? base64(JSON.stringify(claim)) : "";
}

const base64 = (text: string): string => btoa(String.fromCharCode(...bytesOf(text)));

/** Serialises the fields for the next hop, with non-ASCII text as UTF-8. */
export const fieldBytes = (fields: readonly OutputField[]): Uint8Array =>
  bytesOf(fields.map(([name, value]) => `${name}: ${value}\r\n`).join(""));
