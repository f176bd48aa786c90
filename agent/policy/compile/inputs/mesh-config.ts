// Reads mesh-wide settings from the MeshConfig, of which there is at most one
// (agent/api/schema/metadata.ts). Unset fields default to the config server's options.
import type { MeshConfigSpec } from "#agent/api/ironmesh/mesh-config.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import type { Rule } from "./rule.ts";

const OUTBOUND_POLICIES = { ALLOW_ANY: "allow_any", REGISTRY_ONLY: "registry_only" } as const;

const NORMALIZATIONS = {
  DEFAULT: undefined,
  BASE: "base",
  NONE: "none",
  MERGE_SLASHES: "merge_slashes",
  DECODE_AND_MERGE_SLASHES: "decode_and_merge_slashes",
  STRICT: "strict",
} as const;

/** Undefined: the default, which is described in snapshot.ts. */
export const pathNormalizationOf = ([config]: readonly Rule<MeshConfigSpec>[]) =>
  NORMALIZATIONS[config?.spec.pathNormalization?.normalization ?? "DEFAULT"];

export function outboundPolicyOf(
  [config]: readonly Rule<MeshConfigSpec>[],
  mesh: MeshSettings,
): MeshSettings["outboundPolicy"] {
  const mode = config?.spec.outboundTrafficPolicy?.mode;
  return mode === undefined ? mesh.outboundPolicy : OUTBOUND_POLICIES[mode];
}
