// Snapshot types for an external authorization (ext_authz) provider.

interface ExtAuthzCommon {
  /** The provider's name in the MeshConfig. */
  readonly name: string;
  /** The host name of the provider's service. */
  readonly host: string;
  readonly port: number;
  readonly timeoutMs: number;
  readonly failsOpen: boolean;
  readonly statusOnError: number;
  /** Absent: the request body is not sent to the provider. */
  readonly body?:
    | { readonly bytesMax: number; readonly allowsPartial: boolean; readonly isRaw: boolean }
    | undefined;
}
/**
 * Envoy's ext_authz over gRPC or HTTP. The header lists come from the MeshConfig
 * (agent/api/ironmesh/mesh-config.ts), with names in lower case.
 */
export type ExtAuthzProvider =
  | (ExtAuthzCommon & { readonly form: "grpc" })
  | (ExtAuthzCommon & {
      readonly form: "http";
      readonly pathPrefix: string;
      readonly includedHeaders: readonly string[];
      readonly added: readonly (readonly [name: string, value: string])[];
      readonly toUpstreamOnAllow: readonly string[];
      readonly toClientOnAllow: readonly string[];
      readonly toClientOnDeny: readonly string[];
    });
