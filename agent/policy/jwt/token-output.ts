// What an app is told of a verified token: fields that outputPayloadToHeader and outputClaimToHeaders ask for, as Envoy writes them.
import { bytesOf } from "../../base/bytes.ts";
import { claimAt } from "../end-user.ts";
import type { TokenRule } from "../jwt-rules.ts";
import type { ParsedToken } from "./parse.ts";

export type OutputField = readonly [lowerCaseName: string, value: string];

/** What a head has room for, beside what else is said of a caller. */
export const OUTPUT_BYTES_MAX = 7_000;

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

/** RFC 9110 5.5: no control characters, or a claim could write fields of its own. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is kept out
const FIELD_VALUE = /^[^\x00-\x1f\x7f]+$/;

function textOf(claim: unknown): string {
  if (typeof claim === "string") return claim.trim();
  if (typeof claim === "number" || typeof claim === "boolean") return String(claim);
  return typeof claim === "object" && claim !== null ? base64(JSON.stringify(claim)) : "";
}

const base64 = (text: string): string => btoa(String.fromCharCode(...bytesOf(text)));

/** As they are written to the next hop; UTF-8 beyond ASCII. */
export const fieldBytes = (fields: readonly OutputField[]): Uint8Array =>
  bytesOf(fields.map(([name, value]) => `${name}: ${value}\r\n`).join(""));
