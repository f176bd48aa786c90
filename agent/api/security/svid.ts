// The config server's API for JWT-SVIDs, and its public documents for external verifiers.
// https://github.com/spiffe/spiffe/blob/main/standards/JWT-SVID.md
import type { PublicKey } from "./jwks.ts";

/** Microsoft Entra supports no other algorithm for federated credentials. */
export const JWT_SVID_ALGORITHM = "RS256";
export const JWT_SVID_LIFETIME_MS = 300_000;

export const WORKLOAD_API_DIR = "/run/ironmesh-workload";
export const WORKLOAD_API_SOCKET = `${WORKLOAD_API_DIR}/api.sock`;

/** These paths need no authentication. */
export const SPIFFE_PATHS = {
  discovery: "/.well-known/openid-configuration",
  keys: "/spiffe/keys",
  bundle: "/spiffe/bundle",
} as const;

/** The response to `POST /v1/spiffe/keys`, by a host. The keys have `use: jwt-svid`. */
export interface JwtKeysResponse {
  readonly keys: readonly PublicKey[];
}

export interface JwtSvidResponse extends JwtKeysResponse {
  readonly token: string;
}

/** `POST /v1/spiffe/rotate`, by an admin. */
export interface JwtRotationRequest {
  /** Time from the new key's publication to its first signature. */
  readonly afterMs: number;
  /** Removes all other keys now, and ignores `afterMs`. */
  readonly isCompromised: boolean;
}

export interface JwtRotationResponse {
  readonly keyId: string;
  /** Unix milliseconds. */
  readonly signsFromMs: number;
}

export const AUDIENCES_RULE = "must be 1 to 8 values, each of 1 to 255 printable ASCII characters";

export const areAudiences = (audiences: readonly string[]): boolean =>
  audiences.length > 0 &&
  audiences.length <= 8 &&
  audiences.every((one) => /^[ -~]{1,255}$/.test(one));

/** The interval at which verifiers should fetch the bundle and the keys. */
export const REFRESH_SECONDS = 60;
