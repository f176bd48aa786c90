// Tests the comparison of schemas with small definitions in the form of Istio's.
import { expect, test } from "bun:test";
import { type Upstream, unknownInCrd, unknownInMeshConfig } from "./unknown-fields.ts";

function unknownIn(group: string, kind: string, properties: Record<string, Upstream>): string[] {
  const schema = { openAPIV3Schema: { properties: { spec: { properties } } } };
  const versions = [
    { name: "v1", served: true, schema },
    { name: "v0", served: false, schema },
  ];
  return unknownInCrd({ spec: { group, names: { kind }, versions } });
}

test("a field or a value is listed unless it is implemented or refused by name", () => {
  const properties = {
    issuer: {},
    failedStatusMetadataKey: {},
    mood: {},
    presence: { enum: ["REQUIRED", "PERMISSIVE", "SOMETIMES"] },
  };
  const spec = { targetRef: {}, jwtRules: { items: { properties } } };
  expect(unknownIn("security.istio.io", "RequestAuthentication", spec)).toEqual([
    "RequestAuthentication.jwtRules.mood",
    "RequestAuthentication.jwtRules.presence=SOMETIMES",
  ]);
});

test("a kind is listed unless it is implemented or refused by name", () => {
  expect(unknownIn("networking.istio.io", "InboundTrafficPolicy", {})).toEqual([]);
  expect(unknownIn("networking.istio.io", "Teleport", {})).toEqual([
    "Teleport (networking.istio.io/v1)",
  ]);
});

test("the fields of the MeshConfig come from its protobuf definition", () => {
  const proto = `syntax = "proto3";
    message MeshConfig {
      message Provider { string name = 1; string carrier_pigeon = 2; }
      repeated Provider extension_providers = 1;
      string root_namespace = 2;
    }`;
  expect(unknownInMeshConfig([proto])).toEqual(["MeshConfig.extensionProviders.carrierPigeon"]);
});
