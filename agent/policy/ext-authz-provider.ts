// An outside authority as the data path asks it: part of the snapshot. Data only.

interface ExtAuthzCommon {
  /** The provider's, in the MeshConfig. */
  readonly name: string;
  /** Its service, as the host that clients dial. */
  readonly host: string;
  readonly port: number;
  readonly timeoutMs: number;
  readonly failsOpen: boolean;
  readonly statusOnError: number;
  /** Absent: it does not see the request's body. */
  readonly body?:
    | { readonly bytesMax: number; readonly allowsPartial: boolean; readonly isRaw: boolean }
    | undefined;
}
/** Envoy's ext_authz, in one of its forms; the lists are those of MeshConfig (agent/api/ironmesh/mesh-config.ts), with names in lower case. */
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
