// The protobuf messages of the SPIFFE Workload API.
// https://github.com/spiffe/spiffe/blob/main/standards/workloadapi.proto
import { concat } from "#agent/base/bytes.ts";
import { type PemLabel, readPem } from "#agent/pki/pem.ts";
import { ProtobufReader } from "#agent/protocol/protobuf/reader.ts";
import { ProtobufWriter } from "#agent/protocol/protobuf/writer.ts";

/** The key and the certificates are PEM, the leaf first. */
export interface X509Svid {
  readonly identity: string;
  readonly certificates: readonly string[];
  readonly keyPem: string;
}

/** JWTSVIDRequest or ValidateJWTSVIDRequest. `text` is the first's SPIFFE ID, or the second's token. */
export interface JwtRequest {
  readonly audiences: readonly string[];
  readonly text: string;
}

/** Returns undefined if the message is malformed. */
export function readJwtRequest(bytes: Uint8Array): JwtRequest | undefined {
  const reader = new ProtobufReader(bytes);
  const audiences: string[] = [];
  let text = "";
  while (reader.next())
    if (reader.field === 1) audiences.push(reader.text());
    else if (reader.field === 2) text = reader.text();
  return reader.isBroken ? undefined : { audiences, text };
}

export const writeX509Svid = (
  { identity, certificates, keyPem }: X509Svid,
  roots: readonly string[],
) =>
  message([
    1,
    message(
      [1, identity],
      [2, der(certificates)],
      [3, der([keyPem], "PRIVATE KEY")],
      [4, der(roots)],
    ),
  ]);

export const writeX509Bundles = (trustDomain: string, roots: readonly string[]) =>
  message([2, message([1, `spiffe://${trustDomain}`], [2, der(roots)])]);

export const writeJwtSvid = (identity: string, token: string) =>
  message([1, message([1, identity], [2, token])]);

export const writeJwtBundles = (trustDomain: string, keys: readonly object[]) =>
  message([1, message([1, `spiffe://${trustDomain}`], [2, JSON.stringify({ keys })])]);

export const writeValidation = (identity: string, claims: object) =>
  message([1, identity], [2, struct(claims)]);

/** A number is a double. */
type Field = readonly [field: number, value: string | number | Uint8Array];

function message(...fields: readonly Field[]): Uint8Array {
  const writer = new ProtobufWriter();
  for (const [field, value] of fields)
    if (typeof value === "string") writer.text(field, value);
    else if (typeof value === "number") writer.double(field, value);
    else writer.message(field, value);
  return writer.written;
}

const der = (pems: readonly string[], label: PemLabel = "CERTIFICATE"): Uint8Array =>
  concat(pems.flatMap((pem) => readPem(pem, label) ?? []));

/** google.protobuf.Struct */
const struct = (claims: object): Uint8Array =>
  message(
    ...Object.entries(claims).map(
      ([name, one]): Field => [1, message([1, name], [2, structValue(one)])],
    ),
  );

/** google.protobuf.Value. The server's claims are only numbers, strings and lists. */
function structValue(value: unknown): Uint8Array {
  if (Array.isArray(value))
    return message([6, message(...value.map((one): Field => [1, structValue(one)]))]);
  return message(typeof value === "number" ? [2, value] : [3, String(value)]);
}
