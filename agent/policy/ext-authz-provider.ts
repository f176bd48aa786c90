// Snapshot types for an external authorization (ext_authz) provider.

interface ExtAuthzCommon {
  /** The provider's name in the MeshConfig, or the name of the route whose filter it is. */
  readonly name: string;
  /** Set for a route's filter: the route's namespace, and the index into Snapshot.clusters. */
  readonly namespace?: string | undefined;
  readonly cluster?: number | undefined;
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
  | (ExtAuthzCommon & {
      readonly form: "grpc";
      readonly onlyHeaders?: readonly string[] | undefined;
    })
  | (ExtAuthzCommon & {
      readonly form: "http";
      readonly pathPrefix: string;
      readonly includedHeaders: readonly string[];
      readonly added: readonly (readonly [name: string, value: string])[];
      readonly toUpstreamOnAllow: readonly string[];
      readonly toClientOnAllow: readonly string[];
      readonly toClientOnDeny: readonly string[];
    });
