// The dynamic metadata that Envoy's and Istio's own filters write, in their layout.

import { readLatin1, toByteString } from "#agent/base/bytes.ts";
import { partnerNamespace } from "#agent/contracts/mesh/partner-namespace.ts";
import { STRUCT_DEPTH_MAX } from "#agent/plugin/attributes.ts";
import type { PropertyValue, Struct } from "#agent/plugin/plugin.ts";
import { foreignDomainOf } from "#agent/policy/authz/identity-parts.ts";
import { type EndUser, isNumberClaim, principalText } from "#agent/policy/end-user.ts";
import { ProtobufReader } from "#agent/protocol/protobuf/reader.ts";
import { checksIn } from "#agent/proxy/filters/ext-authz/client.ts";
import type { FilterState } from "#agent/proxy/http/filter-state.ts";

/** Converts JSON, such as a token's claims. Omits values below STRUCT_DEPTH_MAX levels. */
export function toProperty(json: unknown, depth = 0): PropertyValue | undefined {
  if (typeof json === "string") return toByteString(json);
  if (typeof json === "boolean") return json;
  if (isNumberClaim(json)) return Number(JSON.stringify(json));
  if (typeof json !== "object" || json === null || depth > STRUCT_DEPTH_MAX) return undefined;
  if (Array.isArray(json)) return json.map((item) => toProperty(item, depth + 1));
  return Object.fromEntries(
    Object.entries(json).map(([key, item]) => [toByteString(key), toProperty(item, depth + 1)]),
  );
}

/**
 * The metadata of `istio_authn`, a filter that Istio had until 1.21. `peer` is a SPIFFE ID. A plug-in
 * may authorize by the namespace, so a partner's client has the one of its metrics.
 */
export function istioAuthnMetadata(
  user: EndUser | undefined,
  peer: string | undefined,
  trustDomain: string,
): Struct | undefined {
  if (user === undefined && peer === undefined) return undefined;
  const claims = toProperty(user?.claims) as Struct | undefined;
  const principal = peer?.replace("spiffe://", "");
  const partner = foreignDomainOf(peer, trustDomain);
  return {
    "source.principal": principal,
    "source.user": principal,
    "source.namespace": partner
      ? partnerNamespace(partner)
      : /\/ns\/([^/]+)\//.exec(peer ?? "")?.[1],
    "request.auth.principal": toProperty(principalText(user)),
    "request.auth.audiences": [claims?.["aud"]].flat()[0],
    "request.auth.presenter": claims?.["azp"],
    "request.auth.claims": asStringLists(claims),
    "request.auth.raw_claims": user && toByteString(JSON.stringify(user.claims)),
  };
}

/** That filter gives each string claim as a list, and omits numbers and booleans. */
function asStringLists(claim: PropertyValue | undefined): PropertyValue | undefined {
  if (typeof claim === "string") return [claim];
  if (typeof claim !== "object") return undefined;
  if (Array.isArray(claim)) return claim.filter((item) => typeof item === "string");
  return Object.fromEntries(Object.entries(claim).map(([key, item]) => [key, asStringLists(item)]));
}

/** The encoded metadata of the external authorizers that have responded, in their order. */
export const authorizerMetadataIn = (state: FilterState): Uint8Array[] =>
  checksIn(state).flatMap(({ result }) => (result.ok && result.value.metadata) || []);

/** Merges encoded Structs (google/protobuf/struct.proto). Each ends at its first malformed field. */
export function readStructs(encoded: readonly Uint8Array[] = []): Struct | undefined {
  const entries = encoded.flatMap((bytes) => readEntries(new ProtobufReader(bytes), 0));
  return entries.length === 0 ? undefined : Object.fromEntries(entries);
}

const readEntries = (struct: ProtobufReader, depth: number) =>
  readRepeated(struct, (entry) => {
    let key = "";
    let value: PropertyValue | undefined;
    while (entry.next()) {
      if (entry.field === 1) key = readString(entry);
      else if (entry.field === 2) value = readValue(entry.message(), depth + 1);
    }
    return [key, value] as const;
  });

const KIND = { number: 2, string: 3, bool: 4, struct: 5, list: 6 } as const;

function readValue(value: ProtobufReader, depth: number): PropertyValue | undefined {
  if (depth > STRUCT_DEPTH_MAX || !value.next()) return undefined;
  switch (value.field) {
    case KIND.number:
      return value.fixed64().length === 8 ? Buffer.from(value.fixed64()).readDoubleLE() : undefined;
    case KIND.string:
      return readString(value);
    case KIND.bool:
      return value.number !== 0;
    case KIND.struct:
      return Object.fromEntries(readEntries(value.message(), depth));
    case KIND.list:
      return readRepeated(value.message(), (item) => readValue(item, depth + 1));
    default:
      return undefined;
  }
}

function readRepeated<T>(message: ProtobufReader, read: (item: ProtobufReader) => T): T[] {
  const items: T[] = [];
  while (message.next()) if (message.field === 1) items.push(read(message.message()));
  return items;
}

function readString(field: ProtobufReader): string {
  const bytes = field.content();
  return readLatin1(bytes, 0, bytes.length);
}
