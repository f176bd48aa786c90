// The API of `meshctl ca rotate`. Only root on a config server may POST (ADR 125).

/** GET returns a RotationStatus. POST takes a RotationRequest, and returns the same. */
export const ROTATION_PATH = "/v1/ca/rotation";
export const SKIPPED_HOSTS_MAX = 1_000;

/** See registry/rotation/roots-record.ts for their order. */
export const ROTATION_PHASES = {
  distribute: "hosts add the new root",
  renew: "hosts renew their certificates under the new root",
  retire: "hosts remove the old root",
  revert: "hosts renew their certificates under the old root",
  withdraw: "hosts remove the new root",
} as const;
export type RotationPhase = keyof typeof ROTATION_PHASES;

/** In PEM. See Ca in registry/ca/ca-files.ts. */
export interface NewCa {
  readonly root: { readonly certificatePem: string; readonly keyPem?: string | undefined };
  readonly intermediate: {
    readonly certificatePem: string;
    readonly keyPem: string;
    readonly issuers?: readonly string[];
  };
}

export type RotationRequest =
  /** `paused`: the first phase lasts until a `resume`. */
  | {
      readonly action: "start";
      readonly ca: NewCa;
      readonly mode: "planned" | "paused" | "compromised";
    }
  /** The running rotation stops waiting for these hosts. */
  | { readonly action: "skip"; readonly hosts: readonly string[] }
  | { readonly action: "abort" | "resume" };

export interface RotationStatus {
  /** Hex SHA-256 of the root that logins and join tokens pin. */
  readonly caSha256: string;
  /** Of the new root, while hosts trust both. */
  readonly nextSha256?: string | undefined;
  /** Absent: no rotation is running. */
  readonly phase?: RotationPhase | undefined;
  readonly isPaused: boolean;
  /** The earliest wall time at which the phase ends, so that clients of the SPIFFE bundle get the new root. */
  readonly notBeforeMs?: number | undefined;
  readonly hostCount: number;
  /** The hosts that have not confirmed the latest change to any running server. */
  readonly lagging: readonly {
    readonly name: string;
    readonly isConnected: boolean;
    readonly isSkipped: boolean;
  }[];
  /** A sentence for each server and partner that has not confirmed it. */
  readonly laggingServers: readonly string[];
}
